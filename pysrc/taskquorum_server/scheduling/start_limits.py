"""Fills the arrays of concurrency limits, rate limits and gangs from the feed."""

import msgspec
import numpy as np

from taskquorum_server.scheduling.array_growth import grown
from taskquorum_server.scheduling.columns import Gangs, Limits
from taskquorum_server.scheduling.feed import Batch, GangSpec, LimitSpec
from taskquorum_server.scheduling.fleet_arrays import filled, zeros

MINUTE_US = 60_000_000
_LIMITS = msgspec.json.Decoder(list[LimitSpec])
_GANGS = msgspec.json.Decoder(list[GangSpec])


def no_limits() -> Limits:
    """Returns limit arrays with only row 0, which means "no limit"."""
    i64 = np.int64
    return Limits(
        key=zeros(i64, 1), most=zeros(i64, 1), rate=zeros(i64, 1), interval=zeros(i64, 1), running=zeros(i64, 1),
        next_at=zeros(i64, 1),
    )  # fmt: skip


def no_gangs() -> Gangs:
    """Returns gang arrays with only row 0, which means "no gang"."""
    i64 = np.int64
    return Gangs(
        size=zeros(i64, 1), waiting=zeros(i64, 1), first=filled(i64, -1, 1), leader=filled(i64, -1, 1), blocked=filled(i64, -1, 1)
    )


def limit_specs(batch: Batch) -> list[LimitSpec]:
    """Returns the concurrency and rate limits in a batch.

    A limit is included if it is new, or if the number of suspended tasks that count toward it has changed.
    """
    return _LIMITS.decode(batch.objects("limits"))


def with_new_limits(limits: Limits, batch: Batch, now_us: int) -> Limits:
    """Returns `limits` updated with the new and changed limits of a batch.

    A new leader does not know when the last task under each rate limit was started. It therefore waits one full interval before
    it starts another, so that a leader change cannot violate the rate limit.
    """
    for spec in limit_specs(batch):
        limit_rows = (spec.limit + 1,)
        key_rows = (spec.key + 1,)
        rate_rows = (spec.rate + 1,)
        limits = Limits(
            key=grown(limits.key, limit_rows, 0), most=grown(limits.most, limit_rows, 0), rate=grown(limits.rate, limit_rows, 0),
            interval=grown(limits.interval, limit_rows, 0), running=grown(limits.running, key_rows, 0),
            next_at=grown(limits.next_at, rate_rows, 0),
        )  # fmt: skip
        limits.key[spec.limit] = spec.key
        limits.most[spec.limit] = spec.max
        limits.rate[spec.limit] = spec.rate
        if spec.rate:
            limits.interval[spec.limit] = MINUTE_US // spec.per_minute
            if batch.reset:
                limits.next_at[spec.rate] = now_us + limits.interval[spec.limit]
    return limits


def with_new_gangs(gangs: Gangs, batch: Batch) -> Gangs:
    """Returns `gangs` extended with the new gangs of a batch."""
    for spec in _GANGS.decode(batch.objects("gangs")):
        gang_rows = (spec.gang + 1,)
        gangs = Gangs(
            size=grown(gangs.size, gang_rows, 0), waiting=grown(gangs.waiting, gang_rows, 0),
            first=grown(gangs.first, gang_rows, -1), leader=grown(gangs.leader, gang_rows, -1),
            blocked=grown(gangs.blocked, gang_rows, -1),
        )  # fmt: skip
        gangs.size[spec.gang] = spec.size
    return gangs

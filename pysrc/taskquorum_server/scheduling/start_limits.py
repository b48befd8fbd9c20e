"""Limits by key and gangs as arrays, filled from the feed."""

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
    """Row 0 alone: no limit."""
    i64 = np.int64
    return Limits(
        key=zeros(i64, 1), most=zeros(i64, 1), rate=zeros(i64, 1), interval=zeros(i64, 1), running=zeros(i64, 1),
        next_at=zeros(i64, 1),
    )  # fmt: skip


def no_gangs() -> Gangs:
    """Row 0 alone: no gang."""
    i64 = np.int64
    return Gangs(size=zeros(i64, 1), waiting=zeros(i64, 1), first=filled(i64, -1, 1), leader=filled(i64, -1, 1))


def with_new_limits(limits: Limits, batch: Batch, now_us: int) -> Limits:
    """The limits with the new ones of a batch.

    A new leader does not know when tasks that have ended were started: keys of its first batch wait one interval, so that after a
    change of leaders two starts never come too close.
    """
    for spec in _LIMITS.decode(batch.objects("limits")):
        limit_rows, key_rows, rate_rows = (spec.limit + 1,), (spec.key + 1,), (spec.rate + 1,)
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
    """The gangs with the new ones of a batch."""
    for spec in _GANGS.decode(batch.objects("gangs")):
        gang_rows = (spec.gang + 1,)
        gangs = Gangs(
            size=grown(gangs.size, gang_rows, 0), waiting=grown(gangs.waiting, gang_rows, 0),
            first=grown(gangs.first, gang_rows, -1), leader=grown(gangs.leader, gang_rows, -1),
        )  # fmt: skip
        gangs.size[spec.gang] = spec.size
    return gangs

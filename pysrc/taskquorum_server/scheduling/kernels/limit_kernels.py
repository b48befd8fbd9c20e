"""Limits by key: how many tasks with one key run at once, and how far apart their starts lie.

What always holds: queued tasks with one limit are groups of their own; a group whose limit is closed stands beside the queue,
where it holds nobody up and costs a slice nothing; it comes back when an attempt with a limit ended, or when its time has
come, and is not asked before.
"""

from taskquorum_server.scheduling.columns import (
    BESIDE_COUNT,
    LIMIT_OPENED,
    WAKE_AT,
    Groups,
    Limits,
    Queue,
)
from taskquorum_server.scheduling.kernels.group_kernels import activate, deactivate
from taskquorum_server.scheduling.kernels.jit import inlined, kernel


@inlined
def opens_at(limits: Limits, limit: int, now_us: int) -> int:
    """When a limit lets the next task start: `now_us` for at once, −1 when an attempt with its key must end first."""
    key = limits.key[limit]
    if key > 0 and limits.running[key] >= limits.most[limit]:
        return -1
    rate = limits.rate[limit]
    if rate > 0 and limits.next_at[rate] > now_us:
        return limits.next_at[rate]
    return now_us


@inlined
def start_with(limits: Limits, limit: int, now_us: int) -> None:
    """A task starts at a rate: the next one with its key waits an interval."""
    rate = limits.rate[limit]
    if rate > 0:
        limits.next_at[rate] = max(limits.next_at[rate], now_us) + limits.interval[limit]


@inlined
def is_closed(q: Queue, limits: Limits, limit: int, now_us: int) -> bool:
    """Whether a limit lets nobody start now; if time alone opens it, that moment is noted in WAKE_AT."""
    if limit == 0:
        return False
    at = opens_at(limits, limit, now_us)
    if at > now_us and (q.cell[WAKE_AT] == 0 or at < q.cell[WAKE_AT]):
        q.cell[WAKE_AT] = at
    return at != now_us


@kernel
def step_aside(q: Queue, g: Groups, limits: Limits, group: int, now_us: int) -> bool:
    """Takes an active group out of the queue if its limit is closed; whether it did."""
    if not is_closed(q, limits, g.limit[group], now_us):
        return False
    deactivate(q, g, group)
    g.beside[q.cell[BESIDE_COUNT]] = group
    q.cell[BESIDE_COUNT] += 1
    return True


@kernel
def come_back(q: Queue, g: Groups, limits: Limits, now_us: int) -> None:
    """Puts groups back whose limit has opened since they stepped aside."""
    due = 0 < q.cell[WAKE_AT] <= now_us
    if not due and q.cell[LIMIT_OPENED] == 0:
        return
    q.cell[LIMIT_OPENED] = 0
    if due:
        q.cell[WAKE_AT] = 0
    kept = 0
    for i in range(q.cell[BESIDE_COUNT]):
        group = g.beside[i]
        if is_closed(q, limits, g.limit[group], now_us):
            g.beside[kept] = group
            kept += 1
        else:
            activate(q, g, group)
    q.cell[BESIDE_COUNT] = kept

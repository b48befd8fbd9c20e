"""Enforces per-key limits on how many tasks run at once (concurrency) and how often they start (rate).

Queued tasks are grouped by their limit. When a limit is reached, its groups are set aside, so that they neither block other tasks
nor slow down scheduling. They are checked again when an attempt with a limit finishes or a rate interval ends.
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
    """Returns when a limit allows the next start: `now_us` if immediately, or −1 if an attempt with its key must finish first."""
    key = limits.key[limit]
    if key > 0 and limits.running[key] >= limits.most[limit]:
        return -1
    rate = limits.rate[limit]
    if rate > 0 and limits.next_at[rate] > now_us:
        return limits.next_at[rate]
    return now_us


@inlined
def start_with(limits: Limits, limit: int, now_us: int) -> None:
    """Records a start under a rate limit, which delays the next task with the same key by one interval."""
    rate = limits.rate[limit]
    if rate > 0:
        limits.next_at[rate] = max(limits.next_at[rate], now_us) + limits.interval[limit]


@inlined
def is_closed(q: Queue, limits: Limits, limit: int, now_us: int) -> bool:
    """Returns whether a limit prevents a start now. If the limit will reopen at a known time, records that time in WAKE_AT."""
    if limit == 0:
        return False
    at = opens_at(limits, limit, now_us)
    if at > now_us and (q.cell[WAKE_AT] == 0 or at < q.cell[WAKE_AT]):
        q.cell[WAKE_AT] = at
    return at != now_us


@kernel
def step_aside(q: Queue, g: Groups, limits: Limits, group: int, now_us: int) -> bool:
    """Sets an active group aside if its limit is reached. Returns whether the group was set aside."""
    if not is_closed(q, limits, g.limit[group], now_us):
        return False
    deactivate(q, g, group)
    g.beside[q.cell[BESIDE_COUNT]] = group
    q.cell[BESIDE_COUNT] += 1
    return True


@kernel
def come_back(q: Queue, g: Groups, limits: Limits, now_us: int) -> None:
    """Puts groups of tasks back in the queue if the concurrency or rate limit that blocked them now allows a start."""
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

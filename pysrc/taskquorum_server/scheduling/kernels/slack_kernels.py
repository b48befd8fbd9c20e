"""Moves a queued task up one service class when its deadline is at risk.

A task's slack is the time until its deadline, minus the p90 durations of the task and of the tasks that must follow it in its
graph, and minus the time that the waiting work with no later deadline needs. The task becomes urgent when its slack is less than
its own p90 duration, because there would then be no time to retry a failed attempt.
"""

import math

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    BATCH,
    CRITICAL,
    F64,
    INTERACTIVE,
    LANES,
    QUEUED,
    SLACK_AT,
    URGENT,
    USED,
    Classes,
    Groups,
    Queue,
    Shares,
    Tasks,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import duration_of
from taskquorum_server.scheduling.kernels.group_kernels import (
    count_queued,
    lane_of,
    push,
    uncount_queued,
)
from taskquorum_server.scheduling.kernels.jit import inlined, kernel
from taskquorum_server.scheduling.kernels.queue_kernels import twin

_LANE_WEIGHTS = np.array(k.LANE_WEIGHTS)


@inlined
def urgent_at(t: Tasks, s: Shares, row: int) -> int:
    """Returns the cluster time (µs) at which a task with a deadline becomes urgent, if no other task has a deadline."""
    late = t.expected[row] if t.expected[row] > 0 else int(s.late[t.klass[row]])
    return t.deadline[row] - t.path[row] - 2 * late


@inlined
def raised(priority: int) -> int:
    """Returns the lowest priority of the next higher service class. A critical priority is returned unchanged."""
    lane = lane_of(priority)
    if lane == BATCH:
        return 5
    if lane == INTERACTIVE:
        return 9
    return priority if lane == CRITICAL else 0


@inlined
def _due_bin(t: Tasks, row: int, now_us: int) -> int:
    left_ms = max(t.deadline[row] - t.path[row] - now_us, 0) / 1000
    return min(int(k.DUE_STEPS * math.log2(1.0 + left_ms)), k.DUE_BINS - 1)


@inlined
def _work_of(t: Tasks, c: Classes, s: Shares, row: int) -> float:
    return float(c.demand[t.klass[row], 0] * duration_of(t, s, row))


@inlined
def _add_work_due(t: Tasks, q: Queue, c: Classes, s: Shares, now_us: int, work: F64) -> None:
    """Adds the waiting work (slots × µs) of each partition that is due in each bin or earlier."""
    for row in range(q.cell[USED]):
        if t.state[row] == QUEUED and t.deadline[row] > 0:
            work[s.accounts.partition[t.klass[row]], _due_bin(t, row, now_us)] += _work_of(t, c, s, row)
    for partition in range(work.shape[0]):
        for at in range(1, k.DUE_BINS):
            work[partition, at] += work[partition, at - 1]


@inlined
def _wait_once_raised(t: Tasks, c: Classes, s: Shares, work: F64, row: int, now_us: int) -> int:
    """Returns the µs that the other tasks with no later deadline need on the share of the slots that a promotion would give."""
    f = s.accounts
    klass = t.klass[row]
    lane = lane_of(raised(t.priority[row]))
    weights = 0.0
    for other in range(LANES):
        if other == lane or f.waiting[other] > 0:
            weights += _LANE_WEIGHTS[other]
    slots = f.reach[klass] if f.reach[klass] > 0 else max(f.slots[f.partition[klass]], 1)
    others = max(work[f.partition[klass], _due_bin(t, row, now_us)] - _work_of(t, c, s, row), 0.0)
    return int(others / (slots * _LANE_WEIGHTS[lane] / weights))


@kernel
def promote(t: Tasks, q: Queue, g: Groups, c: Classes, s: Shares, now_us: int, work: F64) -> int:
    """Promotes queued tasks that have become urgent by one service class, at most once each, and returns their number.

    The caller must ensure that there is room for PROMOTED_MAX more rows. SLACK_AT is set to the time of the next check, which is
    at most SLACK_LOOK_US away because the predictions change. `work` (f64[partitions, DUE_BINS]) is zeroed scratch space.
    """
    _add_work_due(t, q, c, s, now_us, work)
    count = 0
    waits = False
    soon = now_us + k.SLACK_LOOK_US
    for row in range(q.cell[USED]):
        # Gangs are never promoted, because the deadline of one member must not change the position of the whole gang.
        if t.state[row] != QUEUED or t.deadline[row] == 0 or t.flags[row] & URGENT or t.gang[row] > 0:
            continue
        waits = True
        at = urgent_at(t, s, row) - _wait_once_raised(t, c, s, work, row, now_us)
        if at > now_us or count == k.PROMOTED_MAX:
            soon = min(soon, max(at, now_us + k.SLACK_PAUSE_US))
            continue
        uncount_queued(t, s, row)
        new = twin(t, q, row)
        t.priority[new] = raised(t.priority[new])
        t.flags[new] |= URGENT
        count_queued(t, s, new)
        push(t, q, g, new)
        count += 1
    q.cell[SLACK_AT] = soon if waits else 0
    return count

"""Moves a queued task up one service class when its deadline is at risk.

A task's slack is the time until its deadline, minus the p90 durations of the task and of the tasks that must follow it in its
graph. The task becomes urgent when its slack is less than its own p90 duration, because there would then be no time to retry a
failed attempt.
"""

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    BATCH,
    CRITICAL,
    INTERACTIVE,
    QUEUED,
    SLACK_AT,
    URGENT,
    USED,
    Groups,
    Queue,
    Shares,
    Tasks,
)
from taskquorum_server.scheduling.kernels.group_kernels import (
    count_queued,
    lane_of,
    push,
    uncount_queued,
)
from taskquorum_server.scheduling.kernels.jit import inlined, kernel
from taskquorum_server.scheduling.kernels.queue_kernels import twin


@inlined
def urgent_at(t: Tasks, s: Shares, row: int) -> int:
    """Returns the cluster time (µs) at which a task with a deadline becomes urgent."""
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


@kernel
def promote(t: Tasks, q: Queue, g: Groups, s: Shares, now_us: int) -> int:
    """Promotes queued tasks that have become urgent by one service class, at most once each, and returns their number.

    The caller must ensure that there is room for PROMOTED_MAX more rows. SLACK_AT is set to the time of the next check, which is
    at most SLACK_LOOK_US away because the predictions change.
    """
    count = 0
    waits = False
    soon = now_us + k.SLACK_LOOK_US
    for row in range(q.cell[USED]):
        # Gangs are never promoted, because the deadline of one member must not change the position of the whole gang.
        if t.state[row] != QUEUED or t.deadline[row] == 0 or t.flags[row] & URGENT or t.gang[row] > 0:
            continue
        waits = True
        at = urgent_at(t, s, row)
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

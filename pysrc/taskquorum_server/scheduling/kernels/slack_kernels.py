"""Deadlines: a queued task that is running out of time is served as if it were one service class up.

Slack is what is left until the deadline after the p90 of the task and of what follows it in its graph. Below another p90 the
task is urgent: one bad run would break the promise.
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
    """When the slack of a task with a deadline falls below its own p90, in µs of cluster time."""
    late = t.expected[row] if t.expected[row] > 0 else int(s.late[t.klass[row]])
    return t.deadline[row] - t.path[row] - 2 * late


@inlined
def raised(priority: int) -> int:
    """The least priority of the service class above."""
    lane = lane_of(priority)
    if lane == BATCH:
        return 5
    if lane == INTERACTIVE:
        return 9
    return priority if lane == CRITICAL else 0


@kernel
def promote(t: Tasks, q: Queue, g: Groups, s: Shares, now_us: int) -> int:
    """Moves queued tasks that have become urgent one class up, once each; how many. The caller has made room for PROMOTED_MAX
    more rows. SLACK_AT gets when to look again: predictions move, so at least once in SLACK_LOOK_US."""
    count = 0
    waits = False
    soon = now_us + k.SLACK_LOOK_US
    for row in range(q.cell[USED]):
        # A gang's members move with their leader, which no deadline of one of them may change.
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

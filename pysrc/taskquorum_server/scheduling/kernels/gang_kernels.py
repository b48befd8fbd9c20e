"""Gathers the members of gangs, which are sets of tasks that start together or not at all.

Every waiting member is in its gang's list, which is linked through `Tasks.after` and `Tasks.previous`. Once all members are
waiting, one of them (the leader) holds the gang's place in the queue.
"""

from taskquorum_server.scheduling.columns import (
    GATHERED,
    I64,
    Groups,
    Limits,
    Queue,
    Tasks,
)
from taskquorum_server.scheduling.kernels.group_kernels import push
from taskquorum_server.scheduling.kernels.jit import inlined, kernel
from taskquorum_server.scheduling.kernels.limit_kernels import is_closed


@inlined
def join(t: Tasks, q: Queue, row: int) -> None:
    """Adds a waiting task to its gang's list."""
    w = q.gangs
    gang = t.gang[row]
    first = w.first[gang]
    t.after[row] = first
    t.previous[row] = -1
    if first >= 0:
        t.previous[first] = row
    w.first[gang] = row
    w.waiting[gang] += 1
    w.blocked[gang] = -1


@inlined
def part(t: Tasks, q: Queue, row: int) -> None:
    """Removes a task from its gang's list."""
    w = q.gangs
    gang = t.gang[row]
    after = t.after[row]
    previous = t.previous[row]
    if previous >= 0:
        t.after[previous] = after
    else:
        w.first[gang] = after
    if after >= 0:
        t.previous[after] = previous
    w.waiting[gang] -= 1
    w.blocked[gang] = -1
    if w.leader[gang] == row:
        w.leader[gang] = -1


@kernel
def gather(t: Tasks, q: Queue, g: Groups, row: int) -> None:
    """Marks a gang member as waiting, and queues the gang if this member completes it."""
    t.state[row] = GATHERED
    join(t, q, row)
    lead(t, q, g, t.gang[row])


@kernel
def lead(t: Tasks, q: Queue, g: Groups, gang: int) -> None:
    """Puts one member of a gang in the queue to represent the gang (its "leader"), if all members are waiting and none is queued
    yet.
    """
    w = q.gangs
    if w.leader[gang] < 0 and w.waiting[gang] >= w.size[gang]:
        w.leader[gang] = w.first[gang]
        push(t, q, g, w.first[gang])


@kernel
def list_members(t: Tasks, q: Queue, gang: int, members: I64) -> None:
    """Fills `members` (i64[size]) with the rows of a complete gang, starting with its leader."""
    members[0] = q.gangs.leader[gang]
    found = 1
    row = q.gangs.first[gang]
    while found < members.size:
        if row != members[0]:
            members[found] = row
            found += 1
        row = t.after[row]


@kernel
def are_limits_open(t: Tasks, q: Queue, limits: Limits, members: I64, now_us: int) -> bool:
    """Returns whether the concurrency and rate limits allow all members to start now."""
    counted = 0
    while counted < members.size and not is_closed(q, limits, t.limit[members[counted]], now_us):
        limits.running[limits.key[t.limit[members[counted]]]] += 1
        counted += 1
    for i in range(counted):
        limits.running[limits.key[t.limit[members[i]]]] -= 1
    return counted == members.size

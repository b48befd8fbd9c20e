"""Places gangs, which are sets of tasks that start together or not at all.

Every waiting member is in its gang's list, which is linked through `Tasks.after` and `Tasks.previous`. Once all members are
waiting, one of them (the leader) holds the gang's place in the queue. If the next gang in line does not fit, it holds whatever
capacity it can get until the current scheduling round ends, so that later tasks cannot take it. It then frees the capacity and
tries again in the next round.
"""

import numpy as np

from taskquorum_server.scheduling.columns import (
    GATHERED,
    I16,
    I64,
    PENDING,
    PENDING_COUNT,
    QUEUED_COUNT,
    Agents,
    Classes,
    Groups,
    Match,
    Queue,
    Scores,
    Shares,
    Tasks,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import lease, release
from taskquorum_server.scheduling.kernels.group_kernels import pop, push, uncount_queued
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel
from taskquorum_server.scheduling.kernels.limit_kernels import is_closed, start_with
from taskquorum_server.scheduling.kernels.match_kernels import is_excluded, match_row, write_terms
from taskquorum_server.scheduling.kernels.score_kernels import choose, follow_lease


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


@inlined
def part(t: Tasks, q: Queue, row: int) -> None:
    """Removes a task from its gang's list."""
    w = q.gangs
    gang = t.gang[row]
    after, previous = t.after[row], t.previous[row]
    if previous >= 0:
        t.after[previous] = after
    else:
        w.first[gang] = after
    if after >= 0:
        t.previous[after] = previous
    w.waiting[gang] -= 1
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
def place_gang(
    t: Tasks, q: Queue, g: Groups, c: Classes, a: Agents, m: Match, s: Shares, v: Scores, agents: int, now_us: int, group: int,
    closed: int, spread: I64, members: I64, waits: I64, out_task: I64, out_agent: I64, out_terms: I16,
) -> int:  # fmt: skip
    """Places all members of the gang at the front of `group`, avoiding agent `closed`. Returns the number of tasks placed.

    Returns 0 if the gang has to wait. The first gang that has to wait in a scheduling round keeps the capacity that it found for
    some of its members, so that smaller tasks cannot take it. The gang and the number of those members are written to `waits`
    (i64[2]), and `unseat` frees the capacity when the round ends.

    Returns −1 and takes the gang out of the queue if it is no longer complete.
    """
    row = g.root[group]
    gang = t.gang[row]
    size = q.gangs.size[gang]
    if q.gangs.waiting[gang] < size:
        pop(t, g, group)
        q.cell[QUEUED_COUNT] -= 1
        t.state[row] = GATHERED
        q.gangs.leader[gang] = -1
        return -1
    if waits[0] > 0:
        return 0
    seated = _seat(t, q, c, a, m, s, v, agents, now_us, gang, closed, spread, members, out_agent, out_terms)
    if seated < size:
        if _may_ever_sit(t, q, c, a, m, s, agents, members, size, now_us):
            waits[0], waits[1] = gang, seated
        else:
            unseat(t, q, c, a, s, gang, members, seated)
        return 0
    pop(t, g, group)
    q.cell[QUEUED_COUNT] -= 1
    for i in range(size):
        uncount_queued(t, s, members[i])
        t.state[members[i]] = PENDING
        q.cell[PENDING_COUNT] += 1
        start_with(s.limits, t.limit[members[i]], now_us)
        out_task[i] = members[i]
    return size


@kernel
def _seat(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, v: Scores, agents: int, now_us: int, gang: int, closed: int,
    spread: I64, members: I64, seats: I64, terms: I16,
) -> int:  # fmt: skip
    """Leases an agent for each member of a complete gang, starting with the leader, and stops at the first member that does not
    fit.

    Fills `members` and `seats` (i64[size]) and `terms` (i16[size, 6]), and returns the number of leases. All members are removed
    from the gang's list either way; `unseat` puts them back.
    """
    w = q.gangs
    size = w.size[gang]
    members[0] = w.leader[gang]
    found = 1
    row = w.first[gang]
    while found < size:
        if row != members[0]:
            members[found] = row
            found += 1
        row = t.after[row]
    for i in range(size):
        part(t, q, members[i])
    for i in range(size):
        row = members[i]
        if is_closed(q, s.limits, t.limit[row], now_us):
            return i
        klass = t.klass[row]
        agent, _ = choose(q, c, a, m, v, agents, klass, t.excluded[row], closed)
        if agent < 0:
            return i
        write_terms(c, a, m, klass, v.standings, spread, agent, terms, i)
        seats[i] = agent
        lease(t, c, a, s, row, agent, now_us)
        follow_lease(c, a, m, v, agents, agent, spread)
    return size


@kernel
def unseat(t: Tasks, q: Queue, c: Classes, a: Agents, s: Shares, gang: int, members: I64, seated: int) -> None:
    """Undoes a partial gang placement. Frees the capacity held for the first `seated` members, and puts all members back in the
    gang's waiting list.
    """
    for i in range(q.gangs.size[gang]):
        if i < seated:
            release(t, q, c, a, s, members[i], 0)
        join(t, q, members[i])
    q.gangs.leader[gang] = members[0]


@allocating
def _may_ever_sit(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, agents: int, members: I64, size: int, now_us: int
) -> bool:
    """Returns whether a first-fit placement of the gang would succeed if all agents were idle.

    A gang that can never fit must not hold capacity that other tasks could use.
    """
    used = np.zeros((agents, a.total.shape[1]), np.int64)
    for i in range(size):
        klass = t.klass[members[i]]
        matches = m.value[match_row(c, a, m, q.cell, agents, klass)]
        found = False
        for agent in range(agents):
            if matches[agent] < 0 or not a.placeable[agent] or is_excluded(q.pool, t.excluded[members[i]], agent):
                continue
            found = True
            for r in range(used.shape[1]):
                if used[agent, r] + c.demand[klass, r] > a.total[agent, r]:
                    found = False
            if found:
                for r in range(used.shape[1]):
                    used[agent, r] += c.demand[klass, r]
                break
        if not found or is_closed(q, s.limits, t.limit[members[i]], now_us):
            return False
    return True

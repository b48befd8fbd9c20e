"""Reserves an agent for the next task in line when that task does not fit yet, and decides what may run there meanwhile.

This is EASY backfilling (Lifka, JSSPP 1995), applied separately to unrelated agents. A later task can reserve only an agent on
which no earlier task with a reservation could run. Equal agents therefore have one reservation among them.

Reservations are normally made anew in every scheduling round. Critical tasks and tasks close to their deadline keep theirs until
they start. For them, the running tasks are assumed to take their p90 duration.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    CAPACITY,
    CRITICAL,
    I16,
    I64,
    QUEUED,
    RESERVED_COUNT,
    URGENT,
    Agents,
    Classes,
    Match,
    Queue,
    Reservations,
    Shares,
    Tasks,
)
from taskquorum_server.scheduling.kernels.group_kernels import lane_of
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel
from taskquorum_server.scheduling.kernels.limit_kernels import is_closed
from taskquorum_server.scheduling.kernels.match_kernels import is_excluded, match_row


@inlined
def needs_reservation(demand: I64) -> bool:
    """Returns whether a task needs several slots or any other resource. Without a reserved agent, such a task could wait forever,
    because smaller tasks would take the capacity as soon as it becomes free.
    """
    if demand[0] > 1:
        return True
    for r in range(1, demand.size):
        if demand[r] > 0:
            return True
    return False


@inlined
def is_hard(t: Tasks, row: int) -> bool:
    """Returns whether an agent reserved for this task stays reserved until the task starts. That is the case for critical tasks
    and for tasks close to their deadline.
    """
    return lane_of(t.priority[row]) == CRITICAL or t.flags[row] & URGENT != 0


@kernel
def predicted_end(t: Tasks, s: Shares, row: int, now_us: int, late: bool) -> int:
    """Returns the predicted finish time of a running task, using the p90 duration if `late` is set.

    An overdue task is assumed to continue for the fraction OVERDUE of its run time so far.
    """
    ends = t.ends[row]
    if late and t.expected[row] == 0:
        ends = t.since[row] + int(s.late[t.klass[row]])
    if ends > now_us:
        return ends
    return now_us + 1 + int((now_us - t.since[row]) * k.OVERDUE)


@allocating
def room_at(
    t: Tasks, c: Classes, a: Agents, s: Shares, demand: I64, agent: int, now_us: int, late: bool, extra: I64
) -> int:  # fmt: skip
    """Returns when `agent` is predicted to have room for `demand`, or −1 for never. `extra` receives the
    capacity left over then.
    """
    count = 0
    row = a.tasks[agent]
    while row >= 0:
        count += 1
        row = t.after[row]
    rows = np.empty(count, np.int64)
    ends = np.empty(count, np.int64)
    row = a.tasks[agent]
    for i in range(count):
        rows[i] = row
        ends[i] = predicted_end(t, s, row, now_us, late)
        row = t.after[row]
    for r in range(demand.size):
        extra[r] = a.total[agent, r] - a.leased[agent, r] - demand[r]
    at = now_us
    # Go through the running tasks in order of predicted finish time until enough capacity is free. Tasks that finish at the same
    # time are all counted, so that `extra` includes their capacity.
    for i in np.argsort(ends, kind="mergesort"):  # type: ignore[assignment]
        if ends[i] > at and extra.min() >= 0:
            break
        at = ends[i]
        klass = t.klass[rows[i]]
        for r in range(demand.size):
            extra[r] += c.demand[klass, r]
    return at if extra.min() >= 0 else -1


@allocating
def first_with_room(
    t: Tasks, c: Classes, a: Agents, s: Shares, matches: I16, demand: I64, agents: int, now_us: int, late: bool, extra: I64
) -> tuple[int, int]:  # fmt: skip
    """Returns the eligible agent that will first have room for `demand` and the time in µs, or (−1, 0) if there is none.

    `extra` receives the capacity that the agent will have left over. At most RESERVE_AGENTS agents are considered, in row order.
    """
    best = -1
    best_at = 0
    looked = 0
    found = np.empty(demand.size, np.int64)
    for agent in range(agents):
        if matches[agent] < 0 or not a.placeable[agent]:
            continue
        looked += 1
        if looked > k.RESERVE_AGENTS:
            break
        at = room_at(t, c, a, s, demand, agent, now_us, late, found)
        if at >= 0 and (best < 0 or at < best_at or (at == best_at and a.rank[agent] < a.rank[best])):
            best = agent
            best_at = at
            extra[:] = found
    return best, best_at


@allocating
def renew(t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, r: Reservations, agents: int, now_us: int) -> None:
    """Ends the previous round's reservations, and reserves agents again for the tasks that keep theirs."""
    holders = np.empty(q.cell[RESERVED_COUNT], np.int64)
    for i in range(holders.size):
        holders[i] = a.reserved_for[r.agents[i]]
        a.reserved_for[r.agents[i]] = -1
    q.cell[RESERVED_COUNT] = 0
    r.wanted_by[:] = -1
    r.searches[:] = 0
    for row in holders:
        keeps = t.state[row] == QUEUED and t.gang[row] == 0 and is_hard(t, row)
        if keeps and not is_closed(q, s.limits, t.limit[row], now_us):
            reserve(t, q, c, a, m, s, r, row, agents, now_us)


@inlined
def may_search(s: Shares, r: Reservations, klass: int) -> bool:
    """Counts a search for a reservation, and returns whether the class's partition has any searches left in this round."""
    partition = s.accounts.partition[klass]
    if r.searches[partition] > 0:
        r.searches[partition] += 1
    return r.searches[partition] <= k.RESERVE_SEARCHES


@allocating
def reserve(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, r: Reservations, row: int, agents: int, now_us: int
) -> None:
    """Reserves the agent that will first have room for a task, among those that no earlier reservation concerns."""
    klass = t.klass[row]
    matches = m.value[match_row(c, a, m, q.cell, agents, klass)].copy()
    for agent in range(agents):
        if r.wanted_by[agent] >= 0 or is_excluded(q.pool, t.excluded[row], agent):
            matches[agent] = -1
    extra = np.empty(c.demand.shape[1], np.int64)
    best, at = first_with_room(t, c, a, s, matches, c.demand[klass], agents, now_us, is_hard(t, row), extra)
    if best >= 0:
        hold(t, q, a, s, r, row, best, at, extra)
        for agent in range(agents):
            if matches[agent] >= 0:
                r.wanted_by[agent] = row


@inlined
def hold(t: Tasks, q: Queue, a: Agents, s: Shares, r: Reservations, row: int, agent: int, at_us: int, extra: I64) -> None:
    r.agents[q.cell[RESERVED_COUNT]] = agent
    q.cell[RESERVED_COUNT] += 1
    a.reserved_for[agent] = row
    r.at[agent] = at_us
    for resource in range(extra.size):
        r.extra[agent, resource] = max(0, extra[resource])
    partition = s.accounts.partition[t.klass[row]]
    r.searches[partition] = max(1, r.searches[partition])


@inlined
def close_reserved(q: Queue, a: Agents, r: Reservations, row: int, demand: I64, ends_us: float) -> None:
    """Lists in `r.closed` the agents on which a task would delay another task's reserved start.

    A task causes no delay if it finishes before that start, or fits in the capacity that the other task will leave free.
    """
    count = 0
    for i in range(q.cell[RESERVED_COUNT]):
        agent = r.agents[i]
        if a.reserved_for[agent] != row and ends_us > r.at[agent] and not fits_in(demand, r.extra[agent]):
            r.closed[count] = agent
            count += 1
    r.closed[count] = -1


@inlined
def fits_in(demand: I64, room: I64) -> bool:
    for resource in range(demand.size):
        if demand[resource] > max(0, room[resource]):
            return False
    return True


@kernel
def note_placement(t: Tasks, q: Queue, c: Classes, a: Agents, r: Reservations, row: int) -> None:
    """Ends the reservation of a task that has been placed, and counts what it takes from another task's reserved agent."""
    count = 0
    for i in range(q.cell[RESERVED_COUNT]):
        agent = r.agents[i]
        if a.reserved_for[agent] == row:
            a.reserved_for[agent] = -1
            q.cell[CAPACITY] += 1
            for other in range(r.wanted_by.size):
                if r.wanted_by[other] == row:
                    r.wanted_by[other] = -1
            continue
        r.agents[count] = agent
        count += 1
        if agent == t.agent[row] and t.ends[row] > r.at[agent]:
            for resource in range(c.demand.shape[1]):
                r.extra[agent, resource] -= c.demand[t.klass[row], resource]
    q.cell[RESERVED_COUNT] = count

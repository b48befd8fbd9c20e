"""Reserves an agent for the next task in line when that task does not fit yet, and decides what may run there meanwhile.

This is EASY backfilling (Lifka, JSSPP 1995). Only one agent is reserved at a time. The reservation is normally made anew in every
scheduling round, for the task that is then next in line. Critical tasks and tasks close to their deadline keep their reservation
until they start. For them, the running tasks are assumed to take their p90 duration.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    CRITICAL,
    HARD_ROW,
    I16,
    I64,
    QUEUED,
    URGENT,
    Agents,
    Classes,
    Queue,
    Shares,
    Tasks,
)
from taskquorum_server.scheduling.kernels.group_kernels import lane_of
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel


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


@inlined
def kept_for(t: Tasks, q: Queue) -> int:
    """Returns the task for which an earlier scheduling round reserved an agent, or −1 if no such task is still queued."""
    if q.cell[HARD_ROW] >= 0 and t.state[q.cell[HARD_ROW]] != QUEUED:
        q.cell[HARD_ROW] = -1
    return q.cell[HARD_ROW]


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
    for i in np.argsort(ends, kind="mergesort"):
        if ends[i] > at and extra.min() >= 0:
            break
        at = ends[i]
        klass = t.klass[rows[i]]
        for r in range(demand.size):
            extra[r] += c.demand[klass, r]
    return at if extra.min() >= 0 else -1


@allocating
def reserve(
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


@inlined
def may_pass(demand: I64, ends_us: float, reserved_at_us: int, extra: I64) -> bool:
    """Returns whether a task may run on an agent that is reserved for another task without delaying that task. It must either
    finish before the reserved start time, or fit in the capacity that the other task will leave free.
    """
    if ends_us <= reserved_at_us:
        return True
    for r in range(demand.size):
        if demand[r] > extra[r]:
            return False
    return True

"""Local search for cheaper assignments, using single moves and two-move chains with an adaptive penalty for overload.

A chain moves one task to another agent and a second task away from that agent. A swap is a special case. The method follows the
ejection chains of Yagiura, Ibaraki and Glover (EJOR 169, 2006). Overload is penalised but allowed, so that the search can pass
between feasible solutions. Only feasible solutions are kept. generalized_assignment_kernels.py describes the arrays.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    F64,
    I8,
    I32,
    I64,
)
from taskquorum_server.scheduling.kernels.jit import allocating, kernel
from taskquorum_server.scheduling.kernels.noise_kernels import noise

# Indexes into the `cell` array.
TURN = 0
"""Number of random perturbations so far. It also seeds the random number generator."""
WORK = 1
"""Amount of search work done so far, counted in candidate moves."""
AT = 2
"""Index of the next task to examine."""
LOOK = 3
"""Number of tasks that must be examined again because their agent's load has changed."""
BEST = 4
"""Cost of the best feasible solution."""
FOUND = 5
"""Number of feasible solutions that were recorded as the best so far."""
CELLS = 8


@kernel
def overload(size: I64, capacity: I64, load: I64, a: int, plus: int, minus: int, unit: F64) -> float:
    """Returns the overload penalty of agent `a` with task `plus` added and task `minus` removed. Pass −1 to omit either task."""
    price = 0.0
    for r in range(capacity.shape[1]):
        over = load[a, r] - capacity[a, r]
        if plus >= 0:
            over += size[plus, a, r]
        if minus >= 0:
            over -= size[minus, a, r]
        if over > 0:
            price += over * unit[a, r]
    return price


@kernel
def _move(size: I64, load: I64, agent: I32, members: I32, count: I32, place: I32, j: int, b: int) -> None:
    """Moves task `j` to agent `b`."""
    a = agent[j]
    last = members[a, count[a] - 1]
    members[a, place[j]] = last
    place[last] = place[j]
    count[a] -= 1
    members[b, count[b]] = j
    place[j] = count[b]
    count[b] += 1
    for r in range(size.shape[2]):
        load[a, r] -= size[j, a, r]
        load[b, r] += size[j, b, r]
    agent[j] = b


@kernel
def look_at(members: I32, count: I32, look: I8, cell: I64, a: int) -> None:
    """Marks all tasks on agent `a` to be examined again."""
    for at in range(count[a]):
        j = members[a, at]
        if not look[j]:
            look[j] = 1
            cell[LOOK] += 1


@allocating
def _keep(cost: I32, size: I64, capacity: I64, agent: I32, load: I64, kept: I32, cell: I64) -> bool:
    """Returns whether the current solution is feasible, and saves it if it is the best so far."""
    for a in range(capacity.shape[0]):
        for r in range(capacity.shape[1]):
            if load[a, r] > capacity[a, r]:
                return False
    total = 0
    for j in range(agent.size):
        total += cost[j, agent[j]]
    if cell[FOUND] == 0 or total <= cell[BEST]:
        cell[BEST] = total
        cell[FOUND] += 1
        kept[:] = agent
    return True


@kernel
def _best_chain(
    cost: I32, size: I64, capacity: I64, near: I32, unit: F64, price: float,
    agent: I32, load: I64, members: I32, count: I32, alone: F64, j: int, cell: I64,
) -> tuple[float, int, int, int]:  # fmt: skip
    """Finds the best way to move task `j` to another agent, optionally moving a second task off that agent to make room.

    Returns the change in cost, the new agent of `j`, the second task (or −1), and the new agent of the second task.
    """
    a = agent[j]
    best = -1e-9
    to = -1
    other = -1
    then = -1
    freed = overload(size, capacity, load, a, -1, j, unit) - alone[a]
    for at in range(near.shape[1]):
        b = near[j, at]
        if b == a:
            continue
        first = float(cost[j, b] - cost[j, a]) + freed
        shift = first + overload(size, capacity, load, b, j, -1, unit) - alone[b]
        if shift < best:
            best = shift
            to = b
            other = -1
            then = -1
        for place in range(count[b]):
            i = members[b, place]
            cell[WORK] += near.shape[1]
            for where in range(near.shape[1]):
                c = near[i, where]
                if c == b:
                    continue
                change = first + float(cost[i, c] - cost[i, b])
                # Skip this pair of moves if it would not beat the best move so far even if it removed all overload penalties
                # (`price`).
                if change - price >= best:
                    continue
                change += overload(size, capacity, load, b, j, i, unit) - alone[b]
                if change - price >= best:
                    continue
                if c == a:
                    change += overload(size, capacity, load, a, i, j, unit) - alone[a] - freed
                else:
                    change += overload(size, capacity, load, c, i, -1, unit) - alone[c]
                if change < best:
                    best = change
                    to = b
                    other = i
                    then = c
    return best, to, other, then


@allocating
def search(
    cost: I32, size: I64, capacity: I64, near: I32, unit: F64,
    agent: I32, load: I64, members: I32, count: I32, place: I32, look: I8, kept: I32, cell: I64, work_max: int,
) -> None:  # fmt: skip
    """Continues the local search from the previous call until about `work_max` more candidate moves have been evaluated.

    `kept` (i32[n]) and `cell[BEST]` hold the best feasible solution so far and its cost. `unit` (f64[m, R]) is the penalty per
    unit of overload, and `look` (u8[n]) marks the tasks that remain to be examined.
    """
    n = agent.size
    m = capacity.shape[0]
    alone = np.empty(m)
    for a in range(m):
        alone[a] = overload(size, capacity, load, a, -1, -1, unit)
    end = cell[WORK] + work_max
    while cell[WORK] < end:
        if cell[LOOK] == 0:
            _kick(cost, size, capacity, near, unit, agent, load, members, count, place, look, kept, cell)
            cell[WORK] += n
            for a in range(m):
                alone[a] = overload(size, capacity, load, a, -1, -1, unit)
        j = cell[AT]
        cell[AT] = (j + 1) % n
        if not look[j]:
            continue
        cell[WORK] += near.shape[1]
        _, b, i, c = _best_chain(cost, size, capacity, near, unit, alone.sum(), agent, load, members, count, alone, j, cell)
        if b < 0:
            look[j] = 0
            cell[LOOK] -= 1
            continue
        a = agent[j]
        _move(size, load, agent, members, count, place, j, b)
        if i >= 0:
            _move(size, load, agent, members, count, place, i, c)
            alone[c] = overload(size, capacity, load, c, -1, -1, unit)
            look_at(members, count, look, cell, c)
        alone[a] = overload(size, capacity, load, a, -1, -1, unit)
        alone[b] = overload(size, capacity, load, b, -1, -1, unit)
        look_at(members, count, look, cell, a)
        look_at(members, count, look, cell, b)
        if cell[FOUND] == 0 and alone.sum() == 0.0:
            # Solutions are normally saved only at a local optimum. Save the first feasible one right away, because a large batch
            # may run out of time before it reaches one.
            _keep(cost, size, capacity, agent, load, kept, cell)


@allocating
def _kick(
    cost: I32, size: I64, capacity: I64, near: I32, unit: F64,
    agent: I32, load: I64, members: I32, count: I32, place: I32, look: I8, kept: I32, cell: I64,
) -> None:  # fmt: skip
    """Escapes a local optimum: saves it if it is the best, adapts the overload penalty, and randomly moves a few tasks of the
    best solution.
    """
    n = agent.size
    unit *= k.GAP_CHEAPER if _keep(cost, size, capacity, agent, load, kept, cell) else k.GAP_DEARER
    cell[TURN] += 1
    if cell[FOUND] > 0:
        for task in range(n):
            if agent[task] != kept[task]:
                _move(size, load, agent, members, count, place, task, kept[task])
    for kick in range(2 + noise(cell[TURN], 0) % max(1, n // k.GAP_KICK)):
        task = noise(cell[TURN], 2 * kick + 1) % n
        to = near[task, noise(cell[TURN], 2 * kick + 2) % near.shape[1]]
        a = agent[task]
        if to != a:
            _move(size, load, agent, members, count, place, task, to)
        look_at(members, count, look, cell, a)
        look_at(members, count, look, cell, to)

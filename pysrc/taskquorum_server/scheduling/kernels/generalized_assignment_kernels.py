"""Solves the generalised assignment problem: placing tasks of unequal size on agents of limited capacity at the lowest cost.

This module has the Lagrangian relaxation and the greedy start. The local search is in generalized_assignment_search.py. The
arrays are `cost` i32[n, m], `size` i64[n, m, R], `capacity` i64[m, R], `agent` i32[n] (−1 if unplaced) and `load` i64[m, R].
Floats are only used to order the choices, and capacity is always checked with integers.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import F64, I32, I64
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel


@kernel
def reduced_costs(cost: I32, size: I64, multiplier: F64, reduced: F64) -> None:
    """Writes the reduced costs, cost + Σ_r multiplier · size, to `reduced` (f64[n, m])."""
    n, m = cost.shape
    width = size.shape[2]
    for j in range(n):
        for a in range(m):
            value = float(cost[j, a])
            for r in range(width):
                value += multiplier[a, r] * size[j, a, r]
            reduced[j, a] = value


@allocating
def relax(cost: I32, size: I64, capacity: I64, multiplier: F64, best: F64, steps: int) -> float:
    """Improves the capacity multipliers (f64[m, R]) by subgradient ascent, starting from their current values.

    Returns the best lower bound found and writes its multipliers to `best`. See Fisher, Management Science 27(1), 1981, section
    3.
    """
    n, m = cost.shape
    width = size.shape[2]
    load = np.empty((m, width))
    bound = -np.inf
    theta = k.GAP_STEP
    stale = 0
    for _ in range(steps):
        load[:] = 0.0
        total = 0.0
        for j in range(n):
            chosen = 0
            least = np.inf
            for a in range(m):
                value = float(cost[j, a])
                for r in range(width):
                    value += multiplier[a, r] * size[j, a, r]
                if value < least:
                    least = value
                    chosen = a
            total += least
            for r in range(width):
                load[chosen, r] += size[j, chosen, r]
        norm = 0.0
        for a in range(m):
            for r in range(width):
                total -= multiplier[a, r] * capacity[a, r]
                if capacity[a, r] > 0:
                    over = load[a, r] / capacity[a, r] - 1.0
                    if over > 0.0 or multiplier[a, r] > 0.0:
                        norm += over * over
        if total > bound:
            bound = total
            best[:] = multiplier
            stale = 0
        else:
            stale += 1
            if stale >= k.GAP_STALE:
                theta *= 0.5
                stale = 0
                multiplier[:] = best
                continue
        if norm < 1e-12:
            break
        # The step length needs an estimate of the optimal cost. Use a value slightly above the best lower bound, because the
        # optimum is usually close to that bound.
        step = theta * (k.GAP_TARGET * max(abs(bound), 1.0) + max(bound - total, 0.0)) / norm
        for a in range(m):
            for r in range(width):
                if capacity[a, r] > 0:
                    over = load[a, r] / capacity[a, r] - 1.0
                    multiplier[a, r] = max(0.0, multiplier[a, r] + step * over / capacity[a, r])
    return bound


@allocating
def nearest(reduced: F64, count: int) -> I32:
    """Returns the `count` agents with the lowest reduced cost for each task, cheapest first, as i32[n, count]."""
    n = reduced.shape[0]
    found = np.empty((n, count), np.int32)
    for j in range(n):
        order = np.argsort(reduced[j], kind="mergesort")
        for i in range(count):
            found[j, i] = order[i]
    return found


@inlined
def _fits(size: I64, left: I64, j: int, a: int) -> bool:
    for r in range(size.shape[2]):
        if size[j, a, r] > left[a, r]:
            return False
    return True


@kernel
def _two_best(reduced: F64, size: I64, left: I64, j: int) -> tuple[int, float]:
    """Returns the cheapest agent with room for task `j` (or −1), and the extra cost of the second cheapest."""
    best = -1
    least = np.inf
    second = np.inf
    for a in range(reduced.shape[1]):
        value = reduced[j, a]
        if value < second and _fits(size, left, j, a):
            if value < least:
                second = least
                least = value
                best = a
            else:
                second = value
    return best, second - least


@kernel
def _make_room(reduced: F64, size: I64, left: I64, agent: I32, j: int) -> int:
    """Makes room for task `j` with the cheapest single move of another task. Returns the freed agent, or −1 if no move helps."""
    least = np.inf
    moved = -1
    to = -1
    for i in range(agent.size):
        a = agent[i]
        if a < 0:
            continue
        fits = True
        for r in range(size.shape[2]):
            if size[j, a, r] > left[a, r] + size[i, a, r]:
                fits = False
        if fits:
            for b in range(reduced.shape[1]):
                change = reduced[j, a] - reduced[i, a] + reduced[i, b]
                if b != a and change < least and _fits(size, left, i, b):
                    least = change
                    moved = i
                    to = b
    if moved < 0:
        return -1
    freed = agent[moved]
    for r in range(size.shape[2]):
        left[freed, r] += size[moved, freed, r]
        left[to, r] -= size[moved, to, r]
    agent[moved] = to
    return int(freed)


@allocating
def greedy(reduced: F64, size: I64, capacity: I64, agent: I32) -> bool:
    """Builds an initial assignment greedily, placing each task on its cheapest agent with room.

    The task with the largest regret goes first, where regret is the extra cost of a task's second-best agent. Ties go to the
    lower task index. A task that fits nowhere may displace one other task. Regrets only change when an agent fills up, so only
    the regret of the next task is recomputed. See Martello and Toth, Knapsack Problems, 1990, section 7.4.

    On success, fills `agent` and returns True. Otherwise sets all of `agent` to −1 and returns False.
    """
    n = reduced.shape[0]
    left = capacity.copy()
    best = np.empty(n, np.int32)
    regret = np.empty(n)
    for j in range(n):
        agent[j] = -1
        best[j], regret[j] = _two_best(reduced, size, left, j)
    placed = 0
    while placed < n:
        due = -1
        for j in range(n):
            if agent[j] < 0 and (due < 0 or regret[j] > regret[due]):
                due = j
        now, again = _two_best(reduced, size, left, due)
        if now < 0:
            now = _make_room(reduced, size, left, agent, due)
            if now < 0:
                agent[:] = -1
                return False
        elif now != best[due] or again != regret[due]:
            best[due] = now
            regret[due] = again
            continue
        for r in range(size.shape[2]):
            left[now, r] -= size[due, now, r]
        agent[due] = now
        placed += 1
    return True

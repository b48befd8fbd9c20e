"""Generalised assignment: tasks of unequal sizes to agents of limited capacity at the least total cost.

Arrays: `cost` i32[n, m], `size` i64[n, m, R], `capacity` i64[m, R], `agent` i32[n] (−1: not placed), `load` i64[m, R]. The
relaxation is here, the search in generalized_assignment_search.py. Floats order only; what is placed is integers.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import F64, I32, I64
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel


@kernel
def reduced_costs(cost: I32, size: I64, multiplier: F64, reduced: F64) -> None:
    """cost + Σ_r multiplier · size, into `reduced` f64[n, m]."""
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
    """Subgradient ascent on the capacities' multipliers f64[m, R] from their present values (Fisher, Management Science 27(1),
    1981, section 3). Leaves the multipliers of the best bound in `best`; the bound."""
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
        # The target lies a little above the bound: what the best answers of such instances cost.
        step = theta * (k.GAP_TARGET * max(abs(bound), 1.0) + max(bound - total, 0.0)) / norm
        for a in range(m):
            for r in range(width):
                if capacity[a, r] > 0:
                    over = load[a, r] / capacity[a, r] - 1.0
                    multiplier[a, r] = max(0.0, multiplier[a, r] + step * over / capacity[a, r])
    return bound


@allocating
def nearest(reduced: F64, count: int) -> I32:
    """The `count` agents of least reduced cost of each task, i32[n, count], nearest first."""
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
    """The cheapest agent with room for `j` (−1: none) and how much the second costs more."""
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
    """Moves one placed task to another agent so that `j` finds room where that one was, as cheaply as can be; the agent that has
    room for `j` now, −1 when no single move helps."""
    least = np.inf
    moved, to = -1, -1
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
                    least, moved, to = change, i, b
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
    """Places the task with the largest regret next, each on its cheapest agent with room (Martello and Toth, Knapsack
    Problems, 1990, section 7.4); at ties the lower task. A task that finds no room may push another aside. Fills `agent` and
    answers true, or leaves it all −1 and answers false when that does not help either.

    A regret only falls when the second choice is full, so it is computed anew only for the task that is due.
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
            best[due], regret[due] = now, again
            continue
        for r in range(size.shape[2]):
            left[now, r] -= size[due, now, r]
        agent[due] = now
        placed += 1
    return True

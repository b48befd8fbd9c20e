"""Assigns a batch of tasks with unequal sizes to agents (the generalised assignment problem), within a fixed computing effort."""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import I32, I64
from taskquorum_server.scheduling.kernels import generalized_assignment_kernels, generalized_assignment_search


def solve(cost: I32, size: I64, capacity: I64, budget_ms: float) -> I32:
    """Returns the cheapest feasible assignment that the search finds, as an agent per task (i32[n]), or all −1 if it finds none.

    `cost` is i32[n, m], `size` is i64[n, m, R] and `capacity` is i64[m, R], for n tasks, m agents and R resources. The search
    runs one round for each `GAP_SLICE_MS` of `budget_ms`, and at least one. It reads no clock, so its result depends only on its
    input.

    Raises ValueError if the shapes do not match, or if a size or capacity is negative.
    """
    n, m = cost.shape
    if size.shape[:2] != (n, m) or capacity.shape != (m, size.shape[2]):
        raise ValueError(
            f"cost, size and capacity must have shapes (n, m), (n, m, R) and (m, R), got {cost.shape}, {size.shape} and "
            f"{capacity.shape}"
        )
    if size.size and (size.min() < 0 or capacity.min() < 0):
        raise ValueError("sizes and capacities must not be negative")
    if n == 0 or m == 0:
        return np.full(n, -1, np.int32)
    width = capacity.shape[1]
    multiplier = np.zeros((m, width))
    best = np.zeros((m, width))
    generalized_assignment_kernels.relax(cost, size, capacity, multiplier, best, k.GAP_STEPS)
    reduced = np.empty((n, m))
    generalized_assignment_kernels.reduced_costs(cost, size, best, reduced)
    # Start from the solution of the Lagrangian relaxation. It overloads some agents slightly, which the search then repairs.
    agent = reduced.argmin(axis=1).astype(np.int32)
    load = np.zeros((m, width), np.int64)
    np.add.at(load, agent, size[np.arange(n), agent])
    near = generalized_assignment_kernels.nearest(reduced, min(m, k.GAP_NEAR))
    unit = best * k.GAP_PRICE + float(np.abs(cost).mean()) / np.maximum(1.0, size.mean(axis=(0, 1)))[None, :] * k.GAP_PRICE_LEAST
    members = np.zeros((m, n), np.int32)
    count = np.zeros(m, np.int32)
    place = np.zeros(n, np.int32)
    for a in range(m):
        of = np.flatnonzero(agent == a)
        members[a, : of.size] = of
        place[of] = np.arange(of.size)
        count[a] = of.size
    look = np.ones(n, np.uint8)
    kept = np.full(n, -1, np.int32)
    cell = np.zeros(generalized_assignment_search.CELLS, np.int64)
    cell[generalized_assignment_search.LOOK] = n
    # The greedy solution is the fallback if the search finds no feasible one.
    if generalized_assignment_kernels.greedy(reduced, size, capacity, kept):
        cell[generalized_assignment_search.FOUND] = 1
        cell[generalized_assignment_search.BEST] = int(cost[np.arange(n), kept].sum(dtype=np.int64))
    for _ in range(max(1, round(budget_ms / k.GAP_SLICE_MS))):
        generalized_assignment_search.search(
            cost, size, capacity, near, unit, agent, load, members, count, place, look, kept, cell, k.GAP_SLICE_WORK
        )
    return kept

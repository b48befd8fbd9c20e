"""Batches of unequal sizes: the generalised assignment problem within a time, always feasible where a way is found."""

import time

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import I32, I64
from taskquorum_server.scheduling.kernels import generalized_assignment_kernels, generalized_assignment_search


def solve(cost: I32, size: I64, capacity: I64, budget_ms: float, slices_max: int = k.GAP_SLICES_MAX) -> I32:
    """The agent of each task, i32[n], at a total cost that is as low as the time allows; −1 for all when no feasible answer
    was found.

    `cost` is i32[n, m], `size` i64[n, m, R] and not negative, `capacity` i64[m, R]. Takes at most about `budget_ms`, but never
    less than the relaxation (n·m·GAP_STEPS comparisons) and one slice of the search need. The answer depends on how far the
    search came: it is the same again only when `slices_max` slices of it (GAP_SLICE_WORK pairs each) end before the time does.
    Raises ValueError for shapes that do not fit together and for sizes or capacities below 0.
    """
    until = time.perf_counter() + budget_ms / 1000.0
    n, m = cost.shape
    if size.shape[:2] != (n, m) or capacity.shape != (m, size.shape[2]):
        raise ValueError(f"cost {cost.shape}, size {size.shape} and capacity {capacity.shape} do not fit together")
    if size.size and (size.min() < 0 or capacity.min() < 0):
        raise ValueError("sizes and capacities are not negative")
    if n == 0 or m == 0:
        return np.full(n, -1, np.int32)
    width = capacity.shape[1]
    multiplier = np.zeros((m, width))
    best = np.zeros((m, width))
    generalized_assignment_kernels.relax(cost, size, capacity, multiplier, best, k.GAP_STEPS)
    reduced = np.empty((n, m))
    generalized_assignment_kernels.reduced_costs(cost, size, best, reduced)
    # The relaxation's own answer overloads some agents a little; the search brings that down.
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
    # What a large batch falls back on when the time ends before the search has found an answer.
    if generalized_assignment_kernels.greedy(reduced, size, capacity, kept):
        cell[generalized_assignment_search.FOUND] = 1
        cell[generalized_assignment_search.BEST] = int(cost[np.arange(n), kept].sum(dtype=np.int64))
    for _ in range(slices_max):
        generalized_assignment_search.search(
            cost, size, capacity, near, unit, agent, load, members, count, place, look, kept, cell, k.GAP_SLICE_WORK
        )
        if time.perf_counter() >= until - k.GAP_SLICE_MS / 1000.0:
            break
    return kept

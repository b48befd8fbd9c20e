"""Improves the placement of a batch of tasks (a slice) that were first placed greedily, one at a time.

* If the tasks are identical or all have room, the greedy placement is kept.
* If they differ but would fit even at the size of the largest, for example one slot each, a min-cost flow is used.
* If they have unequal sizes and little room, a generalised assignment over the best-scoring agents is used.

Each algorithm is limited by counted work instead of time, so that a replay makes the same decisions.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling import generalized_assignment
from taskquorum_server.scheduling.columns import (
    CAPACITY,
    I16,
    I64,
)
from taskquorum_server.scheduling.kernels import slice_kernels
from taskquorum_server.scheduling.view import View


def optimize_slice(view: View, rows: I64, agents: I64, terms: I16) -> int:
    """Reassigns a batch of just-placed tasks among the agents if that raises their total score.

    Returns the gain in basis points times SCALE. `agents` (i64[n]) and `terms` (i16[n, TERMS]) are updated in place.
    """
    fleet = view.fleet
    cell = view.queue.cell
    if rows.size < 2 or fleet.agent_count < 2:
        return 0
    picks = np.empty(rows.size, np.int64)
    count, shape = slice_kernels.shape_of(view.tasks, fleet.classes, fleet.agents, rows, agents, picks)
    if shape == slice_kernels.SETTLED:
        return 0
    gained = slice_kernels.rematch(
        view.tasks, fleet.classes, fleet.agents, fleet.match, cell, view.weights, fleet.agent_count, rows, picks, count,
        agents, terms,
    )  # fmt: skip
    if gained < 0 and shape == slice_kernels.UNEQUAL:
        gained = by_sizes(view, rows, picks, count, agents, terms)
    if gained > 0:
        # The moves may have made room for tasks that were blocked.
        cell[CAPACITY] += 1
    return max(0, int(gained))


def by_sizes(view: View, rows: I64, picks: I64, count: int, agents: I64, terms: I16) -> int:
    """Reassigns the tasks at positions `picks` by solving a generalised assignment problem, and returns the gain in score.

    Only the tasks' current agents and their best-scoring agents are considered.
    """
    t = view.tasks
    c = view.fleet.classes
    a = view.fleet.agents
    m = view.fleet.match
    kind = np.empty(count, np.int64)
    old = np.empty(count, np.int64)
    klasses = slice_kernels.classes_of(t, rows, picks, count, kind)
    slice_kernels.take_out(t, c, a, rows, picks, count, agents, old)
    cost = np.empty((klasses.size, view.fleet.agent_count), np.int64)
    slice_kernels.score_classes(c, a, m, view.queue.cell, view.weights, view.fleet.agent_count, klasses, cost)
    best = np.argsort(np.where(cost < 0, np.iinfo(np.int64).max, cost), axis=1, kind="stable")[:, : k.GAP_AGENTS]
    near = np.union1d(old, best)
    new = old
    if count * near.size <= k.GAP_PAIRS:
        near_cost = cost[:, near]
        capacity = np.maximum(a.total[near] - a.leased[near], 0)
        size = np.where(near_cost[:, :, None] < 0, capacity.max() + 1, c.demand[klasses][:, None, :])
        found = generalized_assignment.solve(
            (near_cost // k.SCALE).astype(np.int32)[kind], size[kind], capacity, k.GAP_SLICES * k.GAP_SLICE_MS
        )
        if (found >= 0).all():
            new = near[found]
    return int(slice_kernels.put_back(t, c, a, m, view.weights, rows, picks, count, old, new, agents, terms))

"""Kernels for `explain`, which compute the agent scores for one class and a task's position in the queue.

They use the same scoring and ordering functions as `decide`, and never affect a later decision.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    ACTIVE_COUNT,
    F64,
    I64,
    QUEUED,
    USED,
    Agents,
    Classes,
    Groups,
    Match,
    Queue,
    Shares,
    Tasks,
    UnitCosts,
)
from taskquorum_server.scheduling.kernels.group_kernels import before, lane_of
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel
from taskquorum_server.scheduling.kernels.match_kernels import (
    evaluate,
    fit_now,
    match_row,
    spread_of,
    stand,
)
from taskquorum_server.scheduling.kernels.order_kernels import value_of
from taskquorum_server.scheduling.kernels.reserve_kernels import first_with_room


@allocating
def weigh(
    c: Classes, a: Agents, m: Match, cell: I64, weights: I64, agents: int, klass: int, scores: I64, terms: I64, free: I64
) -> None:  # fmt: skip
    """Scores every agent for a class, as `decide` would at this moment.

    Writes the totals to `scores` (i64[agents], −1 if the agent cannot take the task), the terms in basis points to `terms`
    (i64[agents, TERMS]), and the tie-breaker to `free` (i64[agents]).
    """
    matches = m.value[match_row(c, a, m, cell, agents, klass)]
    standings = np.zeros((agents, k.TERMS + 1), np.int64)
    stand(a, 0, agents, standings)
    evaluate(c, a, m, klass, standings, weights, 0, agents, scores)
    for agent in range(agents):
        spread = spread_of(a, a.node[agent])
        terms[agent, 0] = matches[agent]
        terms[agent, 1] = m.success[c.match_row[klass], agent]
        terms[agent, 2] = standings[agent, 2]
        terms[agent, 3] = fit_now(c, a, m, klass, agent) if matches[agent] >= 0 else -1
        terms[agent, 4] = k.NEUTRAL
        terms[agent, 5] = spread
        free[agent] = standings[agent, 6]
        if scores[agent] >= 0:
            scores[agent] += weights[k.SPREAD] * spread


@allocating
def room_from(
    t: Tasks, c: Classes, a: Agents, s: Shares, m: Match, cell: I64, agents: int, klass: int, now_us: int, late: bool
) -> int:  # fmt: skip
    """Returns the earliest time at which some agent is predicted to have room for a task of this class, or −1 for never. If
    `late` is set, running tasks are assumed to take their p90 duration.
    """
    extra = np.zeros(c.demand.shape[1], np.int64)
    matches = m.value[match_row(c, a, m, cell, agents, klass)]
    agent, at = first_with_room(t, c, a, s, matches, c.demand[klass], agents, now_us, late, extra)
    return at if agent >= 0 else -1


@kernel
def place_of(
    t: Tasks, q: Queue, g: Groups, s: Shares, u: UnitCosts, row: int, now_us: int, order: int, values: F64
) -> tuple[int, int]:
    """Returns two counts for a queued task: the tasks ahead of it with the same tenant and service class, and all queued tasks
    that take turns with it, because they have a different tenant, service class or job.

    `values` (f64[group rows]) is scratch space.
    """
    for i in range(q.cell[ACTIVE_COUNT]):
        values[g.active[i]] = value_of(t, g, s, u, g.active[i], now_us, order)
    own = t.group[row]
    ahead = 0
    others = 0
    for other in range(q.cell[USED]):
        if t.state[other] != QUEUED or other == row:
            continue
        group = t.group[other]
        if group == own:
            ahead += before(t, other, row)
        elif _takes_turns(g, group, own):
            others += 1
        elif values[group] != values[own]:
            ahead += values[group] < values[own]
        else:
            ahead += t.ready[other] < t.ready[row]
    return ahead, others


@inlined
def _takes_turns(g: Groups, group: int, other: int) -> bool:
    if g.tenant[group] != g.tenant[other] or lane_of(g.priority[group]) != lane_of(g.priority[other]):
        return True
    are_graphs = g.unit[group] >= 0 and g.unit[other] >= 0
    return bool(g.job[group] != g.job[other] and g.priority[group] == g.priority[other] and not are_graphs)

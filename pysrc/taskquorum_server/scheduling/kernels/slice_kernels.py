"""Improves the placement of a batch of tasks (a "slice") by assigning all of them to agents together.

The initial, greedy placement gives each task in turn its best agent. These kernels undo it and look for a better combination for
the same tasks. The new placement is only used if its total score is higher. Tasks that avoid agents, use devices or were placed
on an agent that is reserved for a waiting task are not moved.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    I16,
    I64,
    Agents,
    Classes,
    Match,
    Tasks,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import book, link, unlink
from taskquorum_server.scheduling.kernels.flow_kernels import assign
from taskquorum_server.scheduling.kernels.jit import allocating, kernel
from taskquorum_server.scheduling.kernels.match_kernels import (
    evaluate,
    fit_now,
    match_row,
    spread_of,
    stand,
)

_SCALE = k.SCALE

# Results of `shape_of`, which determine how the placement of a batch of tasks is optimised.
SETTLED = 0
"""The greedy placement is final, because the movable tasks all have one class or did not compete for capacity."""
UNIT_SLOTS = 1
UNEQUAL = 2


@kernel
def shape_of(t: Tasks, c: Classes, a: Agents, rows: I64, chosen: I64, picks: I64) -> tuple[int, int]:
    """Finds the tasks of a batch that may be moved to another agent, and decides how to optimise their placement.

    Writes their positions to `picks` (i64[n]). Returns their number and one of SETTLED (no improvement is possible), UNIT_SLOTS
    (each task needs just one slot) and UNEQUAL (other sizes).
    """
    count = 0
    shape = SETTLED
    unit = True
    full = False
    for i in range(rows.size):
        klass = t.klass[rows[i]]
        if t.excluded[rows[i]] >= 0 or t.failed_on[rows[i]] >= 0 or t.devices[rows[i]] != 0 or a.reserved_for[chosen[i]] >= 0:
            continue
        for r in range(c.demand.shape[1]):
            if c.demand[klass, r] != (1 if r == 0 else 0):
                unit = False
            if c.demand[klass, r] > max(0, a.total[chosen[i], r] - a.leased[chosen[i], r]):
                full = True
        if count > 0 and klass != t.klass[rows[picks[0]]]:
            shape = UNIT_SLOTS
        picks[count] = i
        count += 1
    if not full:
        shape = SETTLED
    elif shape == UNIT_SLOTS and not unit:
        shape = UNEQUAL
    return count, shape


@allocating
def settle(
    t: Tasks, c: Classes, a: Agents, m: Match, weights: I64, rows: I64, picks: I64, count: int, chosen: I64, terms: I16
) -> int:
    """Takes capacity for the tasks in `picks` on the agents in `chosen`, in order, and writes their score terms to `terms`.

    Returns the total score. If any task does not fit, takes no capacity and returns −1.
    """
    standings = np.zeros((a.epoch.size, k.TERMS + 1), np.int64)
    total = 0
    for i in range(count):
        klass = t.klass[rows[picks[i]]]
        agent = chosen[i]
        fitting = -1
        if agent >= 0 and m.value[c.match_row[klass], agent] >= 0:
            fitting = fit_now(c, a, m, klass, agent)
        if fitting < 0:
            for j in range(i):
                book(c, a, t.klass[rows[picks[j]]], chosen[j], -1)
            return -1
        stand(a, agent, agent + 1, standings)
        terms[i, k.MATCH] = m.value[c.match_row[klass], agent]
        terms[i, k.SUCCESS] = m.success[c.match_row[klass], agent]
        terms[i, k.LOAD] = standings[agent, k.LOAD]
        terms[i, k.FIT] = fitting
        terms[i, k.DATA] = k.NEUTRAL
        terms[i, k.SPREAD] = spread_of(a, a.node[agent])
        for term in range(k.TERMS):
            total += weights[term] * terms[i, term]
        book(c, a, klass, agent, 1)
    return int(total)


@allocating
def score_classes(c: Classes, a: Agents, m: Match, cell: I64, weights: I64, agents: int, klasses: I64, cost: I64) -> None:
    """Writes the cost of running each task class on each agent to `cost` (i64[classes, agents]). The cost is the highest possible
    score minus the agent's score, or −1 if the class does not fit on the agent.
    """
    standings = np.zeros((agents, k.TERMS + 1), np.int64)
    stand(a, 0, agents, standings)
    best = weights.sum() * _SCALE
    for i in range(klasses.size):
        match_row(c, a, m, cell, agents, klasses[i])
        evaluate(c, a, m, klasses[i], standings, weights, 0, agents, cost[i])
        for agent in range(agents):
            if a.reserved_for[agent] >= 0:
                cost[i, agent] = -1
            elif cost[i, agent] >= 0:
                cost[i, agent] = best - cost[i, agent] - weights[k.SPREAD] * spread_of(a, a.node[agent])


@allocating
def classes_of(t: Tasks, rows: I64, picks: I64, count: int, kind: I64) -> I64:
    """Returns the distinct classes of the tasks in `picks`. For each task, writes the index of its class in that result to `kind`
    (i64[count]).
    """
    found = np.empty(count, np.int64)
    classes = 0
    for i in range(count):
        klass = t.klass[rows[picks[i]]]
        kind[i] = -1
        for at in range(classes):
            if found[at] == klass:
                kind[i] = at
        if kind[i] < 0:
            kind[i] = classes
            found[classes] = klass
            classes += 1
    return found[:classes]


@allocating
def _by_flow(c: Classes, a: Agents, weights: I64, klasses: I64, cost: I64, kind: I64, old: I64, new: I64) -> bool:
    """Computes the cheapest placement with a min-cost flow and writes it to `new` (i64[count]).

    A task stays on its `old` agent when that costs no more. To decide how many tasks an agent can take, every task is treated as
    being as large as the largest. Each further task on the same agent costs more, because it lowers the agent's load and spread
    scores. Returns False if the tasks do not all fit or the search reached its work limit.
    """
    classes, agents = cost.shape
    largest = np.zeros(c.demand.shape[1], np.int64)
    for klass in klasses:
        largest = np.maximum(largest, c.demand[klass])
    tasks = np.zeros(classes, np.int64)
    for i in range(kind.size):
        tasks[kind[i]] += 1
    slots = np.zeros(agents, np.int64)
    slope = np.zeros(agents, np.int64)
    for agent in range(agents):
        slots[agent] = kind.size if a.placeable[agent] else 0
        for r in range(largest.size):
            if largest[r] > 0:
                slots[agent] = max(0, min(slots[agent], (a.total[agent, r] - a.leased[agent, r]) // largest[r]))
        if slots[agent] > 0 and a.total[agent, 0] > 0:
            slope[agent] = weights[k.LOAD] * _SCALE // a.total[agent, 0]
            if a.node_total[a.node[agent]] > 0:
                slope[agent] += weights[k.SPREAD] * _SCALE // a.node_total[a.node[agent]]
    width = min(classes, slots.max())
    held = np.zeros((agents, width), np.int64)
    amount = np.zeros((agents, width), np.int64)
    kinds = np.zeros(agents, np.int64)
    if assign(cost, tasks, slots, slope, k.FLOW_WORK, held, amount, kinds) != 0:
        return False
    for i in range(kind.size):
        new[i] = -1
        for at in range(kinds[old[i]]):
            if held[old[i], at] == kind[i] and amount[old[i], at] > 0:
                amount[old[i], at] -= 1
                new[i] = old[i]
                break
    # Assign the remaining tasks to the remaining slots, in order.
    for agent in range(agents):
        for at in range(kinds[agent]):
            for i in range(kind.size):
                if amount[agent, at] > 0 and new[i] < 0 and kind[i] == held[agent, at]:
                    amount[agent, at] -= 1
                    new[i] = agent
    return True


@kernel
def take_out(t: Tasks, c: Classes, a: Agents, rows: I64, picks: I64, count: int, chosen: I64, old: I64) -> None:
    """Frees the capacity that the tasks in `picks` hold on their agents, and saves those agents in `old` (i64[count])."""
    for i in range(count):
        old[i] = chosen[picks[i]]
        book(c, a, t.klass[rows[picks[i]]], old[i], -1)


@allocating
def put_back(
    t: Tasks, c: Classes, a: Agents, m: Match, weights: I64, rows: I64, picks: I64, count: int, old: I64, new: I64, chosen: I64,
    terms: I16,
) -> int:  # fmt: skip
    """Places the tasks that `take_out` removed on either their `old` or their `new` agents, whichever has the higher total score.

    Returns the gain in score, which is 0 if the old placement is kept. Ties go to the old placement. Its score is read from
    `terms`. If the new placement wins, `chosen` and `terms` are updated.
    """
    before = 0
    for i in range(count):
        for term in range(k.TERMS):
            before += weights[term] * terms[picks[i], term]
    found = np.empty((count, k.TERMS), np.int16)
    after = -1
    if (new != old).any():
        after = settle(t, c, a, m, weights, rows, picks, count, new, found)
    if after <= before:
        for i in range(count):
            if after >= 0:
                book(c, a, t.klass[rows[picks[i]]], new[i], -1)
            book(c, a, t.klass[rows[picks[i]]], old[i], 1)
        return 0
    for i in range(count):
        terms[picks[i]] = found[i]
        if new[i] != old[i]:
            unlink(t, a, rows[picks[i]])
            chosen[picks[i]] = new[i]
            link(t, a, rows[picks[i]], new[i])
    return int(after - before)


@allocating
def rematch(
    t: Tasks, c: Classes, a: Agents, m: Match, cell: I64, weights: I64, agents: int, rows: I64, picks: I64, count: int,
    chosen: I64, terms: I16,
) -> int:  # fmt: skip
    """Moves the tasks in `picks` to the agents that give the highest total score, and returns the gain in score.

    Every task is treated as being as large as the largest. If they do not all fit at that size, nothing moves and the result is
    -1.
    """
    old = np.empty(count, np.int64)
    new = np.empty(count, np.int64)
    kind = np.empty(count, np.int64)
    klasses = classes_of(t, rows, picks, count, kind)
    take_out(t, c, a, rows, picks, count, chosen, old)
    cost = np.empty((klasses.size, agents), np.int64)
    score_classes(c, a, m, cell, weights, agents, klasses, cost)
    if not _by_flow(c, a, weights, klasses, cost, kind, old, new):
        put_back(t, c, a, m, weights, rows, picks, count, old, old, chosen, terms)
        return -1
    return put_back(t, c, a, m, weights, rows, picks, count, old, new, chosen, terms)

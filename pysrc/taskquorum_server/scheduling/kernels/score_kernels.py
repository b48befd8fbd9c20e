"""Finds the best and second-best agent for a task, using cached scores.

A score has two parts. The match term depends on the task's class. The rest is the same for all classes with the same hard
requirements (`Classes.form`), and is cached for those that were placed recently. After a placement, only the chosen agent has to
be scored again, and choosing an agent costs one addition per agent. `follow` brings the cache up to date.

An agent is scored again when `Agents.changed` shows that its leases have changed, and the whole cache is cleared when
`Agents.version` changes. `Fleet` also clears `Scores.seen` when an agent reports a new load, or starts or stops accepting tasks.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    I16,
    I32,
    I64,
    SCORED_ASKED,
    SCORED_MADE,
    SCORED_NEXT,
    SCORED_USED,
    SCORED_VERSION,
    Agents,
    Classes,
    Match,
    Queue,
    Scores,
)
from taskquorum_server.scheduling.kernels.jit import inlined, kernel
from taskquorum_server.scheduling.kernels.match_kernels import (
    evaluate,
    match_row,
    spread_of,
    stand,
)
from taskquorum_server.scheduling.kernels.pair_kernels import BLOCK

# ---- Score cache ----


@kernel
def follow(c: Classes, a: Agents, m: Match, v: Scores, weights: I64, agents: int, spread: I64) -> None:
    """Updates the score cache for all changes since the last call, and writes each node's spread term to `spread`."""
    same = v.cell[SCORED_VERSION] == a.version[0]
    for term in range(weights.size):
        same = same and v.weights[term] == weights[term]
        v.weights[term] = weights[term]
        v.rest[term] = 0 if term == k.MATCH else weights[term]
    if not same:
        v.cell[SCORED_VERSION] = a.version[0]
        v.cell[SCORED_NEXT] = v.cell[SCORED_USED] = 0
        v.form[:] = -1
        v.seen[:] = -1
    for agent in range(agents):
        if v.seen[agent] != a.changed[agent]:
            _score_agent(c, a, m, v, agent)
    for node in range(a.node_total.size):
        spread[node] = spread_of(a, node)
    for agent in range(agents):
        v.node[agent] = a.node[agent]
        v.spread[agent] = weights[k.SPREAD] * spread[a.node[agent]]


@inlined
def follow_lease(c: Classes, a: Agents, m: Match, v: Scores, agents: int, agent: int, spread: I64) -> None:
    """Updates the score cache after a new lease on one agent."""
    _score_agent(c, a, m, v, agent)
    node = a.node[agent]
    spread[node] = spread_of(a, node)
    _spread_node(v.node, v.spread, np.int32(node), np.int32(v.weights[k.SPREAD] * spread[node]), agents)


@kernel
def _spread_node(nodes: I32, spread: I32, node: np.int32, worth: np.int32, agents: int) -> None:
    for agent in range(agents):
        spread[agent] = worth if nodes[agent] == node else spread[agent]


@inlined
def _score_agent(c: Classes, a: Agents, m: Match, v: Scores, agent: int) -> None:
    """Recomputes one agent's score in every row of the score cache."""
    v.seen[agent] = a.changed[agent]
    stand(a, agent, agent + 1, v.standings)
    for row in range(v.cell[SCORED_USED]):
        if v.form[row] >= 0 and c.match_row[v.klass[row]] < 0:
            v.form[row] = -1
        if v.form[row] >= 0:
            evaluate(c, a, m, v.klass[row], v.standings, v.rest, agent, agent + 1, v.value[row])


@inlined
def row_of(v: Scores, form: int) -> int:
    """Returns the row of the score cache for task classes with the given `Classes.form`, or −1 if there is none."""
    v.cell[SCORED_ASKED] += 1
    for row in range(v.cell[SCORED_USED]):
        if v.form[row] == form:
            return row
    return -1


@kernel
def _score_form(c: Classes, a: Agents, m: Match, v: Scores, agents: int, klass: int) -> int:
    """Scores all agents for a task class and returns the score cache row that holds the result, evicting the oldest row if
    necessary.

    The class must be in the `Match` cache.
    """
    row = v.cell[SCORED_NEXT]
    v.cell[SCORED_NEXT] = (row + 1) % v.form.size
    v.cell[SCORED_USED] = max(v.cell[SCORED_USED], row + 1)
    v.cell[SCORED_MADE] += 1
    v.form[row] = c.form[klass]
    evaluate(c, a, m, klass, v.standings, v.rest, 0, agents, v.value[row])
    return row


# ---- Choosing an agent ----


@inlined
def choose(
    q: Queue, c: Classes, a: Agents, m: Match, v: Scores, agents: int, klass: int, excluded: int, avoided: int, closed: I64
) -> tuple[int, int]:
    """Returns the best and second-best agent for a class, each −1 if there is none. Ties go to the tightest fit, then the lowest
    id.

    `excluded` and `avoided` are the offsets in `Queue.pool` of lists of agents to skip, or −1. `closed` lists more agents to
    skip, and ends with −1.
    """
    total_scores(q, c, a, m, v, agents, klass)
    strike(v.total, closed, 0)
    strike(v.total, q.pool, excluded)
    strike(v.total, q.pool, avoided)
    return _best_two(v.total, v.top, v.standings, a.rank, agents)


@inlined
def total_scores(q: Queue, c: Classes, a: Agents, m: Match, v: Scores, agents: int, klass: int) -> None:
    """Writes each agent's score for a class to `Scores.total`, with −1 where the class does not fit now."""
    matches = m.value[match_row(c, a, m, q.cell, agents, klass)]
    row = row_of(v, c.form[klass])
    if row < 0:
        row = _score_form(c, a, m, v, agents, klass)
    v.klass[row] = klass
    _add_up(v.value[row], matches, v.spread, np.int32(v.weights[k.MATCH]), agents, v.total)


@inlined
def strike(total: I32, lists: I64, start: int) -> None:
    """Sets the scores of the agents in the list at offset `start` to −1. An offset of −1 is an empty list."""
    while start >= 0 and lists[start] >= 0:
        total[lists[start]] = -1
        start += 1


@kernel
def _add_up(value: I32, matches: I16, spread: I32, weight: np.int32, agents: int, total: I32) -> None:
    for agent in range(agents):
        score = np.int32(np.int32(value[agent] + spread[agent]) + np.int32(weight * np.int32(matches[agent])))
        total[agent] = score if value[agent] >= 0 else np.int32(-1)


@kernel
def _best_two(total: I32, top: I32, standings: I64, rank: I64, agents: int) -> tuple[int, int]:
    """Returns the agents with the two highest scores in `total`. The best score is overwritten with −1."""
    blocks = (agents + BLOCK - 1) // BLOCK
    for block in range(blocks):
        top[block] = _highest(total, block * BLOCK)
    best = _first(total, top, blocks, standings, rank)
    if best < 0:
        return -1, -1
    total[best] = -1
    block = best // BLOCK
    top[block] = _highest(total, block * BLOCK)
    return best, _first(total, top, blocks, standings, rank)


@inlined
def _highest(total: I32, start: int) -> int:
    highest = total[start]
    for at in range(start, start + BLOCK):
        highest = max(highest, total[at])
    return highest


@inlined
def _first(total: I32, top: I32, blocks: int, standings: I64, rank: I64) -> int:
    """Returns the agent with the highest score, or −1 if no agent is eligible."""
    highest = top[0]
    for block in range(blocks):
        highest = max(highest, top[block])
    best = -1
    if highest >= 0:
        for block in range(blocks):
            if top[block] == highest:
                start = block * BLOCK
                found, count = _find(total, start, highest)
                if best < 0 and count == 1:
                    best = found
                else:
                    for agent in range(start, start + BLOCK):
                        if total[agent] == highest and (best < 0 or loses_tie(standings, rank, best, agent)):
                            best = agent
    return best


@inlined
def _find(total: I32, start: int, score: int) -> tuple[int, int]:
    """Returns the first position of a score in a block and its number of occurrences. It is branch-free so that LLVM vectorises
    it.
    """
    first = np.int32(BLOCK)
    count = np.int32(0)
    for at in range(BLOCK):
        here = total[start + at] == score
        first = min(first, np.int32(at) if here else np.int32(BLOCK))
        count = np.int32(count + (np.int32(1) if here else np.int32(0)))
    return start + int(first), int(count)


@inlined
def loses_tie(standings: I64, rank: I64, agent: int, other: int) -> bool:
    """Returns whether `agent` loses the tie-break against `other`, which has the same score."""
    if standings[agent, 6] != standings[other, 6]:
        return standings[agent, 6] > standings[other, 6]
    return rank[agent] > rank[other]

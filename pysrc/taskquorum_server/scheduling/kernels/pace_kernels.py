"""How fast attempts proceed, from the progress that they report, and what that says of their agents.

An attempt is compared with itself: its usual pace is what it did until now, and an agent is slowed when its attempts proceed
at a fraction of theirs. So tasks of unequal size and agents of unequal speed are nothing unusual.
"""

from typing import NamedTuple

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    CHECKPOINTED,
    F64,
    HELD,
    I8,
    I16,
    I64,
    PENDING,
    PENDING_COUNT,
    U64,
    Agents,
    Classes,
    Match,
    Queue,
    Shares,
    Tasks,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import lease
from taskquorum_server.scheduling.kernels.group_kernels import uncount_queued
from taskquorum_server.scheduling.kernels.jit import allocating, kernel
from taskquorum_server.scheduling.kernels.limit_kernels import is_closed, start_with
from taskquorum_server.scheduling.kernels.match_kernels import (
    match_row,
    spread_of,
    stand,
    write_terms,
)
from taskquorum_server.scheduling.kernels.queue_kernels import find, twin


class Paces(NamedTuple):
    """One row a task row. What is older than the row's lease (`at` < `Tasks.since`) belongs to an attempt before."""

    at: I64
    """When it last reported."""
    done: I64
    """Basis points reported then."""
    saved: I64
    """Basis points at its last checkpoint."""
    usual: F64
    """Basis points a microsecond on its agent when nothing slows that, 0 while not known."""
    pace: F64
    """The same over the newest reports."""


@kernel
def note(t: Tasks, q: Queue, p: Paces, slow: F64, ids: U64, bp: I64, flags: I8, now_us: int) -> None:
    """Takes in reports of attempts, ids u64[n, 2]. `slow` f64[agents] is the share of its usual speed that each agent shows."""
    for i in range(bp.size):
        row = find(t, q.table, ids[i, 0], ids[i, 1])
        if row < 0 or t.state[row] != HELD:
            continue
        fresh = p.at[row] < t.since[row]
        if fresh:
            p.saved[row] = 0
        if flags[i] & CHECKPOINTED:
            t.flags[row] |= CHECKPOINTED
            p.saved[row] = bp[i]
        # A first report may tell what a checkpoint brought along; one of no progress says nothing until the next that does.
        if fresh or bp[i] < p.done[row]:
            p.at[row], p.done[row], p.usual[row], p.pace[row] = now_us, bp[i], 0.0, 0.0
            continue
        if bp[i] == p.done[row] or now_us <= p.at[row]:
            continue
        pace = (bp[i] - p.done[row]) / (now_us - p.at[row])
        p.at[row], p.done[row] = now_us, bp[i]
        agent = t.agent[row]
        if p.usual[row] == 0.0:
            p.usual[row] = pace / slow[agent]
            p.pace[row] = pace
            continue
        p.pace[row] += k.PACE_GAIN * (pace - p.pace[row])
        share = min(pace / p.usual[row], 1.0)
        slow[agent] = max(slow[agent] + k.PACE_GAIN * (share - slow[agent]), k.SLOW_LEAST)
        if share > k.SLOWED:
            p.usual[row] += k.USUAL_GAIN * (pace / slow[agent] - p.usual[row])


@allocating
def place(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, agents: int, row: int, agent: int, now_us: int, terms: I16
) -> int:  # fmt: skip
    """Places a QUEUED row on an agent of the caller's choice, whoever is next; its new row, PENDING, or −1 when it does not
    fit there now. The caller has made room for one more row."""
    klass = t.klass[row]
    demand = c.demand[klass]
    matches = m.value[match_row(c, a, m, q.cell, agents, klass)]
    if matches[agent] < 0 or not a.placeable[agent] or is_closed(q, s.limits, t.limit[row], now_us):
        return -1
    for r in range(demand.size):
        if a.leased[agent, r] + demand[r] > a.total[agent, r]:
            return -1
    new = twin(t, q, row)
    uncount_queued(t, s, new)
    standings = np.zeros((agents, k.TERMS + 1), np.int64)
    stand(a, agent, agent + 1, standings)
    spread = np.zeros(a.node_total.size, np.int64)
    spread[a.node[agent]] = spread_of(a, a.node[agent])
    write_terms(c, a, m, klass, standings, spread, agent, terms, 0)
    t.state[new] = PENDING
    q.cell[PENDING_COUNT] += 1
    lease(t, c, a, s, new, agent, now_us)
    start_with(s.limits, t.limit[new], now_us)
    return new

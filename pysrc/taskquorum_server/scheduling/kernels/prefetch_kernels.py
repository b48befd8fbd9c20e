"""What agents without room fetch ahead: where an attempt is about to end, and which task would have its place.

What always holds: a task that was fetched ahead waits outside the queue's heaps (GATHERED, without a gang), counts as waiting and
leases nothing; `t.agent` names who has it, and `lent[agent]` its row. A row that says otherwise has gone on meanwhile.
"""

import math

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    F64,
    GATHERED,
    I8,
    I16,
    I64,
    IDEMPOTENT,
    PENDING_COUNT,
    Agents,
    Classes,
    Match,
    Queue,
    Shares,
    Tasks,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import book, release
from taskquorum_server.scheduling.kernels.group_kernels import count_queued
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel
from taskquorum_server.scheduling.kernels.match_kernels import (
    is_excluded,
    match_row,
    spread_of,
    stand,
    write_terms,
)
from taskquorum_server.scheduling.kernels.queue_kernels import twin


@inlined
def _bin(run_us: float) -> int:
    """Durations are told apart in steps of half an octave."""
    return min(int(2.0 * math.log2(max(run_us, 1.0))), k.AHEAD_BINS - 1)


@kernel
def learn(ended: F64, rates: F64, klass: I64, run_us: I64) -> None:
    """Takes in attempts that ended, i64[n] each: how many of a class ended in which bin, f64[classes + 1, bins], the last row for
    all classes together; and the rate, per µs, at which attempts that have come so far end there."""
    every = ended.shape[0] - 1
    for i in range(klass.size):
        at = _bin(float(run_us[i]))
        for row in (klass[i], every):
            ended[row, at] += 1.0
            total = 0.0
            for other in range(k.AHEAD_BINS):
                total += ended[row, other]
            left = 0.0
            for back in range(k.AHEAD_BINS):
                other = k.AHEAD_BINS - 1 - back
                if total > k.AHEAD_SAMPLES:
                    ended[row, other] *= 0.5
                here = ended[row, other]
                width = 2.0 ** (0.5 * other) * (math.sqrt(2.0) - 1.0)
                rates[row, other] = here / (width * (left + 0.5 * here)) if here > 0.0 else 0.0
                left += here
            if total > k.AHEAD_SAMPLES:
                total *= 0.5


@inlined
def _ends_soon(t: Tasks, ended: F64, rates: F64, row: int, now_us: int) -> float:
    """The chance that an attempt that has run until now ends within AHEAD_US, by how long others of its class ran."""
    ran = float(max(1, now_us - t.since[row]))
    at = _bin(ran)
    klass = t.klass[row]
    known = 0.0
    for other in range(at, k.AHEAD_BINS):
        known += ended[klass, other]
    if known < k.SAMPLES_MIN:
        klass = ended.shape[0] - 1
        known = 0.0
        for other in range(at, k.AHEAD_BINS):
            known += ended[klass, other]
    # Nobody has run so long: it goes on for a share of the time it has run.
    rate = rates[klass, at] if known >= k.SAMPLES_MIN else 1.0 / (k.OVERDUE * ran)
    return 1.0 - math.exp(-k.AHEAD_US * rate)


@kernel
def ends_soon(
    t: Tasks, a: Agents, agents: int, now_us: int, able: I8, lent: I64, ended: F64, rates: F64, chances: F64, ending: I64
) -> int:
    """Writes, for each agent that may fetch a task ahead, the chance that something ends there soon, and its likeliest task; 0
    for the others. Returns how many agents have one."""
    count = 0
    for agent in range(agents):
        chances[agent] = 0.0
        row = lent[agent]
        if row >= 0:
            if t.state[row] == GATHERED and t.gang[row] == 0 and t.agent[row] == agent:
                count += 1
            else:
                lent[agent] = -1
        if not able[agent] or not a.placeable[agent]:
            continue
        row = a.tasks[agent]
        while row >= 0:
            chance = _ends_soon(t, ended, rates, row, now_us)
            if chance > chances[agent]:
                chances[agent], ending[agent] = chance, row
            row = t.after[row]
    return count


@kernel
def vacate(t: Tasks, c: Classes, a: Agents, rows: I64, times: int) -> None:
    """Counts the places of tasks i64[n] as free (`times` −1), to see who would have them, and as taken again (1)."""
    for row in rows:
        book(c, a, t.klass[row], t.agent[row], times)


@inlined
def _fits_after_any(t: Tasks, c: Classes, a: Agents, new: int, agent: int) -> bool:
    """Whether a task that leases from an agent beyond its room has room there whichever of the others ends first."""
    row = a.tasks[agent]
    while row >= 0:
        for r in range(c.demand.shape[1]):
            if row != new and a.leased[agent, r] - c.demand[t.klass[row], r] > a.total[agent, r]:
                return False
        row = t.after[row]
    return True


@kernel
def lend(t: Tasks, q: Queue, c: Classes, a: Agents, s: Shares, rows: I64, agents: I64, lent: I64, now_us: int, kept: I8) -> None:
    """Takes PENDING rows i64[n], placed where something is about to end, for fetched ahead by their agents. `kept` u8[n] is 0 for
    those that must not be, which stay PENDING: what may not run twice, what asks for more than an agent, and what finds its
    place in other ways, by preemption or by its deadline."""
    for i in range(rows.size):
        row, agent = rows[i], agents[i]
        plain = t.limit[row] == 0 and t.gang[row] == 0 and t.deadline[row] == 0 and t.priority[row] < k.AHEAD_PRIORITY
        kept[i] = 0
        if not plain or t.flags[row] & IDEMPOTENT == 0 or lent[agent] >= 0 or not _fits_after_any(t, c, a, row, agent):
            continue
        kept[i] = 1
        q.cell[PENDING_COUNT] -= 1
        release(t, q, c, a, s, row, 0)
        count_queued(t, s, row)
        t.state[row] = GATHERED
        t.agent[row] = agent
        t.since[row] = now_us
        lent[agent] = row


@allocating
def lend_elsewhere(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, agents: int, row: int, agent: int, lent: I64, terms: I16
) -> bool:  # fmt: skip
    """Gives what one agent has fetched ahead to another one, if that may have it; `terms` i16[1, TERMS] get its score there."""
    klass = t.klass[row]
    if m.value[match_row(c, a, m, q.cell, agents, klass), agent] < 0 or is_excluded(q.pool, t.excluded[row], agent):
        return False
    other = a.tasks[agent]
    while other >= 0:
        for r in range(c.demand.shape[1]):
            if a.leased[agent, r] - c.demand[t.klass[other], r] + c.demand[klass, r] > a.total[agent, r]:
                return False
        other = t.after[other]
    standings = np.zeros((agents, k.TERMS + 1), np.int64)
    stand(a, agent, agent + 1, standings)
    spread = np.zeros(a.node_total.size, np.int64)
    spread[a.node[agent]] = spread_of(a, a.node[agent])
    write_terms(c, a, m, klass, standings, spread, agent, terms, 0)
    lent[t.agent[row]] = -1
    lent[agent] = row
    t.agent[row] = agent
    return True


@kernel
def set_aside(t: Tasks, q: Queue, row: int, agent: int, lent: I64) -> None:
    """A QUEUED row has been fetched ahead by an agent. The caller has made room for one more row."""
    new = twin(t, q, row)
    t.size[new], t.since[new] = t.size[row], t.since[row]
    t.state[new] = GATHERED
    t.agent[new] = agent
    lent[agent] = new


@kernel
def first_in_line(t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, agents: int, lent: I64) -> int:
    """Of the tasks fetched ahead that have room on some agent now, the one that has waited longest; −1 for none."""
    best = -1
    for free in range(agents):
        if not a.placeable[free] or a.leased[free, 0] >= a.total[free, 0]:
            continue
        for agent in range(agents):
            row = lent[agent]
            if row < 0 or t.state[row] != GATHERED or t.gang[row] != 0 or t.agent[row] != agent:
                continue
            if best >= 0 and t.ready[row] >= t.ready[best]:
                continue
            klass = t.klass[row]
            fits = m.value[match_row(c, a, m, q.cell, agents, klass), free] >= 0
            for r in range(c.demand.shape[1]):
                fits = fits and a.leased[free, r] + c.demand[klass, r] <= a.total[free, r]
            if fits and not is_excluded(q.pool, t.excluded[row], free):
                best = row
    return best

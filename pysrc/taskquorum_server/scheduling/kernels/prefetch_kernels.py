"""Kernels for prefetching, which find agents that will soon have a free slot and choose a task for each to hold in advance.

A prefetched task waits outside the queue's heaps, in state GATHERED and without a gang. It counts as waiting and leases no
capacity. `t.agent` is the agent that holds it, and `lent[agent]` is its row. If that row no longer matches this description, the
task has since started or left the queue and the `lent` entry is stale.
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
from taskquorum_server.scheduling.kernels.device_kernels import choose_devices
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
    """Returns the histogram bin of a duration. Each bin spans a factor of √2."""
    return min(int(2.0 * math.log2(max(run_us, 1.0))), k.AHEAD_BINS - 1)


@kernel
def learn(ended: F64, rates: F64, klass: I64, run_us: I64) -> None:
    """Adds finished attempts to the duration histograms and recomputes the hazard rates.

    `ended` (f64[classes + 1, bins]) counts the attempts per class and bin, and its last row covers all classes. `rates` receives
    the rate per µs at which attempts that have reached a bin finish in it.
    """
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
    """Returns the probability that a running attempt finishes within AHEAD_US, based on the durations of its class."""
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
    # If too few attempts have run this long, assume that this one continues for a fraction of its run time so far.
    rate = rates[klass, at] if known >= k.SAMPLES_MIN else 1.0 / (k.OVERDUE * ran)
    return 1.0 - math.exp(-k.AHEAD_US * rate)


@kernel
def ends_soon(
    t: Tasks, a: Agents, agents: int, now_us: int, able: I8, lent: I64, ended: F64, rates: F64, chances: F64, ending: I64
) -> int:
    """Finds the attempt that is most likely to finish soon on each agent that may prefetch.

    Writes the attempt's row to `ending` and its probability to `chances`, which is 0 for other agents. Returns the number of
    agents that currently hold a prefetched task.
    """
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
                chances[agent] = chance
                ending[agent] = row
            row = t.after[row]
    return count


@kernel
def vacate(t: Tasks, c: Classes, a: Agents, rows: I64, times: int) -> None:
    """Temporarily frees the capacity of the running tasks in `rows` (`times` = −1), so that the scheduler can choose the tasks
    that will run after them. Calling it with `times` = 1 undoes this.
    """
    for row in rows:
        book(c, a, t.klass[row], t.agent[row], times)


@inlined
def _fits_after_any(t: Tasks, c: Classes, a: Agents, new: int, agent: int) -> bool:
    """Returns whether task `new` will fit on the agent as soon as any one of the agent's other tasks finishes. The agent's used
    capacity must already include `new`.
    """
    row = a.tasks[agent]
    while row >= 0:
        for r in range(c.demand.shape[1]):
            if row != new and a.leased[agent, r] - c.demand[t.klass[row], r] > a.total[agent, r]:
                return False
        row = t.after[row]
    return True


@kernel
def lend(t: Tasks, q: Queue, c: Classes, a: Agents, s: Shares, rows: I64, agents: I64, lent: I64, now_us: int, kept: I8) -> None:
    """Turns PENDING tasks that were placed on capacity that is about to become free into prefetched tasks.

    A task cannot be prefetched if it is not idempotent, belongs to a gang, uses devices, or has a concurrency or rate limit, a
    deadline or a high priority. Such a task stays PENDING, and its entry in `kept` (u8[n]) is set to 0.
    """
    for i in range(rows.size):
        row = rows[i]
        agent = agents[i]
        plain = t.limit[row] == 0 and t.gang[row] == 0 and t.deadline[row] == 0 and t.priority[row] < k.AHEAD_PRIORITY
        plain = plain and t.devices[row] == 0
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
    """Moves a prefetched task to `agent` if that agent can run it, and writes its score terms there to `terms`
    (i16[1, TERMS]).
    """
    klass = t.klass[row]
    if m.value[match_row(c, a, m, q.cell, agents, klass), agent] < 0 or is_excluded(q.pool, t.excluded[row], agent):
        return False
    if is_excluded(q.pool, t.failed_on[row], agent) or choose_devices(a, c.demand[klass], agent) != 0:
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
    """Marks a QUEUED task as prefetched by an agent. The caller must ensure that there is room for one more task row."""
    new = twin(t, q, row)
    t.size[new] = t.size[row]
    t.since[new] = t.since[row]
    t.state[new] = GATHERED
    t.agent[new] = agent
    lent[agent] = new


@kernel
def first_in_line(t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, agents: int, lent: I64) -> int:
    """Returns the longest-waiting prefetched task that could start on some agent now, or −1."""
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
            if fits and not is_excluded(q.pool, t.excluded[row], free) and not is_excluded(q.pool, t.failed_on[row], free):
                best = row
    return best

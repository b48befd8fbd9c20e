"""Estimates the pace of attempts from their progress reports, and detects agents that have slowed down.

Each attempt is compared with its own earlier pace. An agent counts as slowed down when its attempts progress at a fraction of
their usual pace. Differences in task size or agent speed therefore do not look like a slowdown.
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
from taskquorum_server.scheduling.kernels.capacity_kernels import book, lease
from taskquorum_server.scheduling.kernels.device_kernels import choose_devices, hold_devices
from taskquorum_server.scheduling.kernels.group_kernels import uncount_queued
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel
from taskquorum_server.scheduling.kernels.limit_kernels import is_closed, start_with
from taskquorum_server.scheduling.kernels.match_kernels import (
    match_row,
    spread_of,
    stand,
    write_terms,
)
from taskquorum_server.scheduling.kernels.queue_kernels import find, twin


class Paces(NamedTuple):
    """Holds the reported progress of running tasks, with the same row numbers as `Tasks`. A row whose `at` is earlier than
    `Tasks.since` is left over from an earlier attempt.
    """

    at: I64
    """Time of the latest progress report."""
    done: I64
    """Progress in the latest report, in basis points."""
    saved: I64
    """Progress at the latest checkpoint, in basis points."""
    usual: F64
    """Pace of the attempt when its agent is not slowed down, in basis points per microsecond, or 0 if not known yet."""
    pace: F64
    """Pace over the latest reports, in basis points per microsecond."""


@kernel
def note(t: Tasks, q: Queue, p: Paces, slow: F64, ids: U64, bp: I64, flags: I8, now_us: int) -> None:
    """Applies progress reports for the tasks in `ids` (u64[n, 2]), and updates each agent's fraction of its usual speed in
    `slow`.
    """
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
        # No speed can be computed from an attempt's first report, because it may include progress restored from a checkpoint. It
        # only serves as the starting point. Later reports that show no new progress are ignored.
        if fresh or bp[i] < p.done[row]:
            p.at[row] = now_us
            p.done[row] = bp[i]
            p.usual[row] = 0.0
            p.pace[row] = 0.0
            continue
        if bp[i] == p.done[row] or now_us <= p.at[row]:
            continue
        pace = (bp[i] - p.done[row]) / (now_us - p.at[row])
        p.at[row] = now_us
        p.done[row] = bp[i]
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


@inlined
def has_room(a: Agents, demand: I64, agent: int) -> bool:
    """Returns whether a demand fits on an agent and its devices, regardless of the load that it reports."""
    for r in range(demand.size):
        if demand[r] > 0 and a.leased[agent, r] + demand[r] > a.total[agent, r]:
            return False
    return choose_devices(a, demand, agent) >= 0


@kernel
def keep_with_room(c: Classes, a: Agents, klass: int, fits: I8) -> None:
    """Clears the entries of `fits` (u8[agents]) for the agents that have no room for a class."""
    for agent in range(fits.size):
        if fits[agent] and not has_room(a, c.demand[klass], agent):
            fits[agent] = 0


@kernel
def would_make_room(t: Tasks, c: Classes, a: Agents, klass: int, victims: I64) -> bool:
    """Returns whether a class would fit on the agent of the running tasks `victims` once they have stopped."""
    agent = t.agent[victims[0]]
    _hold(t, c, a, victims, -1)
    fits = has_room(a, c.demand[klass], agent)
    _hold(t, c, a, victims, 1)
    return fits


@inlined
def _hold(t: Tasks, c: Classes, a: Agents, rows: I64, times: int) -> None:
    for row in rows:
        book(c, a, t.klass[row], t.agent[row], times)
        hold_devices(a, c.demand[t.klass[row]], t.agent[row], t.devices[row], times)


@allocating
def place(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, agents: int, row: int, agent: int, now_us: int, terms: I16
) -> int:  # fmt: skip
    """Places a QUEUED task on a given agent, bypassing the queue order. Returns its new PENDING row, or −1 if it does not fit.

    The caller must ensure that there is room for one more task row.
    """
    klass = t.klass[row]
    demand = c.demand[klass]
    matches = m.value[match_row(c, a, m, q.cell, agents, klass)]
    if matches[agent] < 0 or not a.placeable[agent] or is_closed(q, s.limits, t.limit[row], now_us):
        return -1
    if not has_room(a, demand, agent):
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

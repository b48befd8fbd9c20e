"""Learns how long each agent needs for a class of tasks, and moves tasks that were just placed to better agents."""

import math
from typing import NamedTuple

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    CAPACITY,
    F64,
    I64,
    RESUMES,
    Agents,
    Classes,
    Match,
    Queue,
    Scores,
    Slice,
    Tasks,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import book, link, set_devices, unlink
from taskquorum_server.scheduling.kernels.device_kernels import choose_devices
from taskquorum_server.scheduling.kernels.feedback_kernels import pair_row
from taskquorum_server.scheduling.kernels.jit import inlined, kernel
from taskquorum_server.scheduling.kernels.match_kernels import write_terms
from taskquorum_server.scheduling.kernels.score_kernels import follow, loses_tie, strike, total_scores


class Samples(NamedTuple):
    """Holds the durations of successful tasks. A pace is ln(duration + PACE_FLOOR_US)."""

    keys: I64
    """Hash table of (class, agent) pairs (see `pair_row`). The next four arrays have the same rows."""
    pace: F64
    weight: F64
    """Number of tasks on which `pace` rests."""
    seen_at: I64
    """The class's value of `finished` when the agent last finished one of its tasks, or was given one as a trial."""
    trials: I64
    room: I64
    finished: I64
    """Number of samples of each class. The next two arrays also have a row for each class."""
    variance: F64
    """Variance of the paces around each agent's mean."""
    deviations: F64
    """Number of tasks on which `variance` rests."""


class Ranking(NamedTuple):
    """Has the confidence interval of each measured agent's pace, for the classes in which some agent is clearly faster than
    another. That is the case if its `high` is below the other's `low`. Rows are sorted by class.
    """

    klass: I64
    agent: I64
    low: F64
    high: F64


@kernel
def add_samples(p: Samples, klass: I64, agent: I64, run_us: I64) -> None:
    """Adds successful tasks. An agent of −1 is skipped."""
    for i in range(klass.size):
        row = pair_row(p.keys, (klass[i] << 32) | agent[i], True, p.room) if agent[i] >= 0 else -1
        if row < 0:
            continue
        own = klass[i]
        off = math.log(run_us[i] + k.PACE_FLOOR_US) - p.pace[row]
        before = p.weight[row]
        if before > 0:
            p.deviations[own] = min(p.deviations[own] + 1, k.SCATTER_SAMPLES)
            p.variance[own] += (off * off * before / (before + 1) - p.variance[own]) / p.deviations[own]
        p.weight[row] = min(before + 1, k.PACE_SAMPLES)
        p.pace[row] += off / p.weight[row]
        p.finished[own] += 1
        p.seen_at[row] = p.finished[own]


@kernel
def prefer_faster(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, v: Scores, r: Ranking, out: Slice, count: int, weights: I64, agents: int
) -> None:
    """Moves each of the first `count` placed tasks for as long as a clearly faster agent has room and suits it as well."""
    is_current = False
    for at in range(count):
        row = out.task[at]
        first = _first_row(r.klass, t.klass[row])
        end = _first_row(r.klass, t.klass[row] + 1)
        if first == end or t.flags[row] & RESUMES:
            continue
        if not is_current:
            follow(c, a, m, v, weights, agents, out.spread)
            is_current = True
        _score_options(t, q, c, a, m, v, row, agents)
        agent = _fastest_option(c, a, m, v, r, out.agent[at], first, end)
        if agent != out.agent[at]:
            _move(t, q, c, a, m, v, out, at, agent)
            is_current = False


@kernel
def move_to(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, v: Scores, out: Slice, at: int, agent: int, weights: I64, agents: int,
    must_suit: bool,
) -> bool:  # fmt: skip
    """Moves the placed task at position `at` to `agent`, if that has room. With `must_suit`, it must also suit the task as well
    as the current agent. Returns whether the task is now on `agent`.
    """
    row = out.task[at]
    if out.agent[at] == agent:
        return True
    follow(c, a, m, v, weights, agents, out.spread)
    _score_options(t, q, c, a, m, v, row, agents)
    if not _is_open(a, v, agent) or (must_suit and not _suits_as_well(c, m, t.klass[row], agent, out.agent[at])):
        return False
    _move(t, q, c, a, m, v, out, at, agent)
    return True


@inlined
def _first_row(classes: I64, klass: int) -> int:
    low, high = 0, classes.size
    while low < high:
        middle = (low + high) // 2
        if classes[middle] < klass:
            low = middle + 1
        else:
            high = middle
    return low


@kernel
def _score_options(t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, v: Scores, row: int, agents: int) -> None:
    total_scores(q, c, a, m, v, agents, t.klass[row])
    strike(v.total, q.pool, t.excluded[row])
    strike(v.total, q.pool, t.failed_on[row])


@inlined
def _is_open(a: Agents, v: Scores, agent: int) -> bool:
    return bool(v.total[agent] >= 0 and a.reserved_for[agent] < 0)


@inlined
def _suits_as_well(c: Classes, m: Match, klass: int, agent: int, other: int) -> bool:
    row = c.match_row[klass]
    return bool(m.value[row, agent] >= m.value[row, other] and m.success[row, agent] >= m.success[row, other])


@inlined
def _fastest_option(c: Classes, a: Agents, m: Match, v: Scores, r: Ranking, agent: int, first: int, end: int) -> int:
    """Follows the agents that `agent` yields to, among the rows `first` to `end`, and returns the last."""
    own = -1
    for at in range(first, end):
        if r.agent[at] == agent:
            own = at
    while own >= 0:
        agent = r.agent[own]
        own = _best_faster(c, a, m, v, r, own, first, end)
    return agent


@inlined
def _best_faster(c: Classes, a: Agents, m: Match, v: Scores, r: Ranking, own: int, first: int, end: int) -> int:
    """Returns the row of the agent with the highest score to which the agent in row `own` yields, or −1."""
    best = -1
    for at in range(first, end):
        agent = r.agent[at]
        if r.high[at] >= r.low[own] or not _is_open(a, v, agent) or not _suits_as_well(c, m, r.klass[at], agent, r.agent[own]):
            continue
        lead = v.total[agent] - v.total[r.agent[best]] if best >= 0 else 1
        if lead > 0 or (lead == 0 and loses_tie(v.standings, a.rank, r.agent[best], agent)):
            best = at
    return best


@kernel
def _move(t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, v: Scores, out: Slice, at: int, agent: int) -> None:
    """Gives a placed task to another agent, and reports its first agent as the runner-up."""
    row = out.task[at]
    klass = t.klass[row]
    out.other[at] = out.agent[at]
    for term in range(k.TERMS):
        out.other_terms[at, term] = out.terms[at, term]
    write_terms(c, a, m, klass, v.standings, out.spread, agent, out.terms, at)
    book(c, a, klass, out.agent[at], -1)
    set_devices(t, c, a, row, 0)
    unlink(t, a, row)
    book(c, a, klass, agent, 1)
    link(t, a, row, agent)
    set_devices(t, c, a, row, choose_devices(a, c.demand[klass], agent))
    out.agent[at] = agent
    q.cell[CAPACITY] += 1

"""Determines which agents can run a class of tasks, and computes their score terms.

Scores are integers. An agent is never chosen if it lacks a required capability, a label, the task type or free capacity. Ties go
to the tightest fit and then to the lowest agent id.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    I8,
    I16,
    I32,
    I64,
    MATCH_ASKED,
    MATCH_MADE,
    MATCH_NEXT,
    Agents,
    Classes,
    Match,
)
from taskquorum_server.scheduling.kernels.device_kernels import device_fit
from taskquorum_server.scheduling.kernels.jit import allocating, inlined, kernel
from taskquorum_server.scheduling.kernels.pair_kernels import BLOCK, weigh_block

_SCALE = k.SCALE
_QUANTUM = k.QUANTUM
_NEUTRAL = k.NEUTRAL
_FORGIVEN = k.LOAD_FORGIVEN
_WHOLE_MAX = (1 << 31) // k.SCALE
"""A sum of weights must be below this value for its product with SCALE to fit in 32 bits."""


@kernel
def match(c: Classes, a: Agents, klass: int, agents: int, matches: I16) -> None:
    """Writes each agent's match with a class to `matches` (i16[agents]).

    The match is the weighted mean of the agent's learned levels for the requested capabilities, in basis points, rounded down to
    QUANTUM. A class that requests no capabilities is a full match. The value is −1 if the agent lacks a required capability, a
    label or the task type, or is too small for the demand even when idle.
    """
    # Unpack the arrays once, because numba copies the whole tuple for each call that it does not inline.
    capability = a.capability
    learned = a.learned
    total = a.total
    labels = a.labels
    kinds = a.kinds
    dimension = c.need_dimension
    least = c.need_min
    weight = c.need_weight
    demand = c.demand[klass]
    asked = c.labels[klass]
    word = c.kind[klass] // 64
    bit = np.uint64(c.kind[klass] % 64)
    first = c.need_from[klass]
    end = c.need_from[klass] + c.need_count[klass]
    whole = weight[first:end].sum()
    for agent in range(agents):
        able = (kinds[agent, word] >> bit) & np.uint64(1) != np.uint64(0)
        for w in range(asked.size):
            able = able and asked[w] & ~labels[agent, w] == np.uint64(0)
        for r in range(demand.size):
            able = able and demand[r] <= total[agent, r]
        weighted = 0
        for i in range(first, end):
            able = able and max(capability[agent, dimension[i]], 0) >= least[i]
            weighted += weight[i] * max(learned[agent, dimension[i]], 0)
        if not able:
            matches[agent] = -1
        elif whole == 0:
            matches[agent] = _SCALE
        else:
            matches[agent] = weighted // whole // _QUANTUM * _QUANTUM


@kernel
def _match_as(c: Classes, a: Agents, m: Match, klass: int, agents: int, able: I16, matches: I16) -> bool:
    """Faster version of `match` that skips the eligibility checks by reusing the result for a class with the same hard
    requirements.

    `able` (i16[agents]) holds that other class's matches, and may be the same array as `matches`. Returns False without writing
    any matches if the weights are all zero or too large.
    """
    first = c.need_from[klass]
    end = c.need_from[klass] + c.need_count[klass]
    whole = c.need_weight[first:end].sum()
    if whole == 0 or whole >= _WHOLE_MAX:
        return False
    count = 0
    for i in range(first, end):
        at = c.need_dimension[i]
        weight = c.need_weight[i]
        if weight >= 1 << 15:
            return False
        if m.level_at[at // 2] != a.version[0]:
            _copy_pair(a, m, at // 2, agents)
        # Each row of `m.level` packs two neighbouring capabilities. The requirements are sorted by capability, so two that share
        # a row come one after the other, and only the last entry needs to be checked.
        if count == 0 or m.pair[count - 1] != at // 2:
            m.pair[count] = at // 2
            m.weight[count] = 0
            count += 1
        m.weight[count - 1] += weight << (16 * (at % 2))
    for start in range(0, agents, BLOCK):
        weigh_block(m.level, m.weight, m.pair, count, start, m.weighted)
    _quantise(m.weighted, 1.0 / (whole * _QUANTUM), agents, able, matches)
    return True


@kernel
def _copy_pair(a: Agents, m: Match, pair: int, agents: int) -> None:
    """Copies every agent's levels for two neighbouring capabilities from `Agents.learned` into one row of `Match.level`, using 16
    bits for each level.
    """
    m.level_at[pair] = a.version[0]
    for agent in range(agents):
        both = max(a.learned[agent, 2 * pair], 0)
        if 2 * pair + 1 < a.learned.shape[1]:
            both += max(a.learned[agent, 2 * pair + 1], 0) << 16
        m.level[pair, agent] = both


@kernel
def _quantise(weighted: I32, part: float, agents: int, able: I16, matches: I16) -> None:
    """Converts each agent's weighted sum to a match score, rounded down to a multiple of QUANTUM. Ineligible agents get −1.

    `part` is 1 / (sum of the weights × QUANTUM). The 0.5 keeps floating-point error from pushing an exact multiple down to the
    next lower step. It never pushes a value up a step, because the sums are integers.
    """
    for agent in range(agents):
        quanta = np.int32((weighted[agent] + 0.5) * part)
        matches[agent] = np.int16(np.int32(quanta * np.int32(_QUANTUM))) if able[agent] >= 0 else np.int16(-1)


@inlined
def match_row(c: Classes, a: Agents, m: Match, cell: I64, agents: int, klass: int) -> int:
    """Returns a class's row in the `Match` cache, computing the row if it is missing or outdated."""
    cell[MATCH_ASKED] += 1
    row = c.match_row[klass]
    if row < 0 or m.at[row] != a.version[0]:
        row = _make_row(c, a, m, cell, agents, klass)
    return row


@kernel
def _make_row(c: Classes, a: Agents, m: Match, cell: I64, agents: int, klass: int) -> int:
    cell[MATCH_MADE] += 1
    form = c.form[klass]
    peer = m.peer[form]
    known = peer >= 0 and m.owner[peer] >= 0 and c.form[m.owner[peer]] == form and m.at[peer] == a.version[0]
    row = c.match_row[klass]
    if row < 0:
        row = cell[MATCH_NEXT]
        cell[MATCH_NEXT] = (row + 1) % m.owner.size
        if m.owner[row] >= 0:
            c.match_row[m.owner[row]] = -1
        m.owner[row] = klass
        m.fit_at[row] = -1
        c.match_row[klass] = row
    if not known or not _match_as(c, a, m, klass, agents, m.value[peer], m.value[row]):
        match(c, a, klass, agents, m.value[row])
    _apply_records(m.records, c.task_type[klass], c.tenant[klass], a.placeable, agents, m.value[row], m.success[row])
    m.at[row] = a.version[0]
    m.peer[form] = row
    return row


@kernel
def _apply_records(records: I64, task_type: int, tenant: int, placeable: I8, agents: int, matches: I16, success: I16) -> None:
    """Writes the agents' success rates for a task type. Paused agents become ineligible, unless no other agent is eligible."""
    for agent in range(agents):
        success[agent] = _SCALE
    first = _first_record(records, task_type)
    end = _first_record(records, task_type + 1)
    paused = eligible = 0
    for at in range(first, end):
        agent = records[at, 1]
        success[agent] = records[at, 2]
        if _is_paused(records[at, 3], tenant) and matches[agent] >= 0 and placeable[agent]:
            paused += 1
    if paused == 0:
        return
    for agent in range(agents):
        if matches[agent] >= 0 and placeable[agent]:
            eligible += 1
    for at in range(first, end):
        if _is_paused(records[at, 3], tenant) and eligible > paused:
            matches[records[at, 1]] = -1


@inlined
def _is_paused(paused_for: int, tenant: int) -> bool:
    return paused_for < 0 or paused_for == tenant


@inlined
def _first_record(records: I64, task_type: int) -> int:
    """Returns the first row whose task type is at least `task_type`."""
    low, high = 0, records.shape[0]
    while low < high:
        middle = (low + high) // 2
        if records[middle, 0] < task_type:
            low = middle + 1
        else:
            high = middle
    return low


@allocating
def match_mix(c: Classes, a: Agents, agents: int, mix: I64, able: I8) -> None:
    """Writes to `able` (u8[agents, mix]) whether each agent, when idle, could run each of the task classes listed in `mix`."""
    matches = np.empty(agents, np.int16)
    for i in range(mix.size):
        match(c, a, mix[i], agents, matches)
        able[:agents, i] = matches >= 0


@inlined
def stand(a: Agents, first: int, end: int, standings: I64) -> None:
    """Computes the score terms that do not depend on the class, for agents `first` to `end`.

    Column 2 receives the fraction that the reported load leaves free, times the fraction of free slots, so that equal agents fill
    evenly. Column 6 receives the tie-breaker, which is the sum of the free fractions of all resources. A lower sum means a
    tighter fit.
    """
    load = a.load
    total = a.total
    leased = a.leased
    for agent in range(first, end):
        unloaded = _SCALE - min(max(load[agent, 0], load[agent, 1], load[agent, 2]), k.LOAD_MAX)
        if total[agent, 0] > 0:
            unloaded = unloaded * max(total[agent, 0] - leased[agent, 0], 0) // total[agent, 0]
        standings[agent, 2] = unloaded // _QUANTUM * _QUANTUM
        free = 0
        for r in range(total.shape[1]):
            if total[agent, r] > 0:
                free += (total[agent, r] - leased[agent, r]) * _SCALE // total[agent, r]
        standings[agent, 6] = free


@inlined
def fit(total: I64, leased: I64, load: I32, measured: I64, demand: I64, agent: int) -> int:
    """Returns a score for how tightly a task's demand fits on an agent, or −1 if it exceeds the agent's free capacity.

    Free capacity is the total minus the amount in use. The amount in use is what tasks have leased or, if it is larger, what the
    agent reports. The score is highest when the task leaves little of the requested resources unused. Slots do not count towards
    it.
    """
    share = 0
    asked = 0
    for r in range(demand.size):
        if demand[r] <= 0:
            continue
        whole = total[agent, r]
        free = whole - leased[agent, r]
        column = measured[r]
        if column >= 0:
            used = load[agent, column] - _FORGIVEN
            if used > 0:
                free = min(free, whole * (_SCALE - min(used, _SCALE)) // _SCALE)
        if demand[r] > free:
            return -1
        if r > 0:
            share += (free - demand[r]) * _SCALE // whole
            asked += 1
    return _NEUTRAL if asked == 0 else _SCALE - min(share // asked, _SCALE)


@kernel
def fit_in_devices(c: Classes, a: Agents, m: Match, klass: int, agent: int) -> int:
    """Returns `device_fit`, cached until the agent's leases change."""
    row = c.match_row[klass]
    if m.fit_at[row, agent] != a.changed[agent]:
        m.fit_at[row, agent] = a.changed[agent]
        m.fit[row, agent] = device_fit(a, c, m, c.demand[klass], agent)
    return m.fit[row, agent]


@kernel
def fit_now(c: Classes, a: Agents, m: Match, klass: int, agent: int) -> int:
    """Returns the current `fit` term of a class on an agent, or −1 if it does not fit. The class must be in the `Match` cache."""
    fitting = fit(a.total, a.leased, a.in_use, a.measured, c.demand[klass], agent)
    if fitting >= 0 and a.device_leased.shape[1] > 0:
        fitting = fit_in_devices(c, a, m, klass, agent)
    return fitting


@kernel
def spread_of(a: Agents, node: int) -> int:
    """Returns the free fraction of a node's slots in basis points, or NEUTRAL if the node has no slots."""
    if a.node_total[node] <= 0:
        return _NEUTRAL
    return min(max(_SCALE - a.node_leased[node] * _SCALE // a.node_total[node], 0), _SCALE)


@inlined
def write_terms(
    c: Classes, a: Agents, m: Match, klass: int, standings: I64, spread: I64, agent: int, terms: I16, at: int
) -> None:  # fmt: skip
    """Writes the score terms of a class on an agent to row `at` of `terms`. Call it before leasing the capacity."""
    terms[at, k.MATCH] = m.value[c.match_row[klass], agent]
    terms[at, k.SUCCESS] = m.success[c.match_row[klass], agent]
    terms[at, k.LOAD] = standings[agent, k.LOAD]
    terms[at, k.FIT] = fit_now(c, a, m, klass, agent)
    terms[at, k.DATA] = _NEUTRAL
    terms[at, k.SPREAD] = spread[a.node[agent]]


@inlined
def evaluate(
    c: Classes, a: Agents, m: Match, klass: int, standings: I64, weights: I64, first: int, end: int, scores: I64
) -> None:  # fmt: skip
    """Writes the scores of agents `first` to `end` for a class to `scores`, with −1 for agents on which it does not fit now.

    Scores are in basis points times SCALE and exclude the spread term. The class must be in the `Match` cache.
    """
    row = c.match_row[klass]
    matches = m.value[row]
    success = m.success[row]
    demand = c.demand[klass]
    in_devices = a.device_leased.shape[1] > 0
    fits = m.fit[row]
    fit_at = m.fit_at[row]
    changed = a.changed
    total = a.total
    leased = a.leased
    load = a.in_use
    measured = a.measured
    placeable = a.placeable
    constant = weights[k.DATA] * _NEUTRAL
    for agent in range(first, end):
        scores[agent] = -1
        if matches[agent] >= 0 and placeable[agent]:
            fitting = fit(total, leased, load, measured, demand, agent)
            if in_devices and fitting >= 0:
                fitting = fits[agent] if fit_at[agent] == changed[agent] else fit_in_devices(c, a, m, klass, agent)
            if fitting >= 0:
                scores[agent] = (
                    weights[k.MATCH] * matches[agent]
                    + weights[k.SUCCESS] * success[agent]
                    + weights[k.LOAD] * standings[agent, 2]
                    + weights[k.FIT] * fitting
                    + constant
                )


@kernel
def is_excluded(pool: I64, start: int, agent: int) -> bool:
    """Returns whether an agent is in the exclusion list at offset `start` of the pool. An offset of −1 is an empty list."""
    if start >= 0:
        i = start
        while pool[i] >= 0:
            if pool[i] == agent:
                return True
            i += 1
    return False

"""Learns from task outcomes: agents' actual capability levels, and how well each agent does on each class.

A learned level only affects scores, never which agents are eligible, and it stays within LEARNED_REACH of the declared level.
Only `fold` changes the levels in use (`Agents.learned`), so that matches can be cached between its calls.
"""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    F64,
    I8,
    I16,
    I64,
    Agents,
    Classes,
)
from taskquorum_server.scheduling.kernels.jit import kernel

# Columns of the statistics for a (class, agent) pair.
SUCCEEDED = 0
FAILED = 1
PAIR_CELLS = 2


@kernel
def pair_row(keys: I64, key: int, insert: bool, room: I64) -> int:
    """Returns the row of a (class, agent) pair, or −1 if the pair is missing and either `insert` is false or
    the table is full.
    """
    at = ((key >> 32) * 0x85EBCA6B + (key & 0xFFFFFFFF) * 0x9E3779B1) & (keys.size - 1)
    while keys[at] != -1:
        if keys[at] == key:
            return at
        at = (at + 1) & (keys.size - 1)
    if insert and room[0] > 0:
        keys[at] = key
        room[0] -= 1
        return at
    return -1


@kernel
def observe(c: Classes, a: Agents, pairs: F64, keys: I64, room: I64, klass: I64, agent: I64, success: I8, quality: I16) -> None:
    """Updates the statistics with finished attempts.

    The value of an outcome is its reported quality in basis points. If none was reported (−1), a success counts as the declared
    level and a failure as 0. Each capability is updated in proportion to the weight that the class gives it.
    """
    for i in range(klass.size):
        needs = range(c.need_from[klass[i]], c.need_from[klass[i]] + c.need_count[klass[i]])
        weights = 0
        for need in needs:
            weights += c.need_weight[need]
        if weights > 0:
            for need in needs:
                weight = c.need_weight[need] / weights
                at = c.need_dimension[need]
                unrated = max(a.capability[agent[i], at], 0) if success[i] else 0
                worth = (quality[i] if quality[i] >= 0 else unrated) / k.SCALE
                a.outcomes[agent[i], at] = k.LEARNED_MEMORY * a.outcomes[agent[i], at] + weight
                if weight > 0.0:
                    a.worth[agent[i], at] += weight / a.outcomes[agent[i], at] * (worth - a.worth[agent[i], at])
        row = pair_row(keys, (klass[i] << 32) | agent[i], True, room)
        if row >= 0:
            pairs[row, SUCCEEDED if success[i] else FAILED] += 1


@kernel
def fold(a: Agents, agents: int) -> bool:
    """Recomputes `Agents.learned` from the observed outcomes. Returns whether any level changed."""
    moved = False
    for agent in range(agents):
        for at in range(a.learned.shape[1]):
            declared = a.capability[agent, at]
            level = declared
            if declared >= 0 and a.outcomes[agent, at] > 0.0:
                seen = a.outcomes[agent, at]
                mean = (k.DECLARED_WEIGHT * declared + seen * a.worth[agent, at] * k.SCALE) / (k.DECLARED_WEIGHT + seen)
                # Round the level to a multiple of QUANTUM so that it rarely changes, because each change invalidates the `Match`
                # cache. Adding 1e-6 keeps floating-point error from rounding an exact value down.
                level = int(min(max(mean, declared - k.LEARNED_REACH, 0.0), declared + k.LEARNED_REACH, k.SCALE) + 1e-6)
                level = level // k.QUANTUM * k.QUANTUM
            if level != a.learned[agent, at]:
                moved = True
            a.learned[agent, at] = level
    return moved


def forget(a: Agents, pairs: F64, keys: I64, agent: int) -> None:
    """Deletes all outcome statistics of an agent."""
    a.succeeded[agent] = a.failed[agent] = 0
    a.outcomes[agent] = a.worth[agent] = 0
    pairs[(keys >= 0) & (keys & 0xFFFFFFFF == agent)] = 0


def of_agent(keys: I64, agent: int) -> tuple[I64, I64]:
    """Returns the task classes for which an agent has recorded outcomes, and the matching rows of the per-(class, agent)
    statistics table.
    """
    rows = np.flatnonzero((keys >= 0) & (keys & 0xFFFFFFFF == agent))
    return keys[rows] >> 32, rows

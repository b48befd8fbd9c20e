"""What outcomes say of agents: levels beside the declared ones, and how an agent does with a class.

What always holds: a learned level moves the score only, never who may take a task, and stays within LEARNED_REACH of what was
declared. The levels in use (`Agents.learned`) change only in `fold`, so that the match of a class with all agents can be kept.
"""

import math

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

# Cells of a pair (class, agent).
SUCCEEDED = 0
FAILED = 1
PACE = 2
"""Mean of ln(actual / predicted duration) of what succeeded: how much slower the agent is than others."""
PAIR_CELLS = 3


@kernel
def pair_row(keys: I64, key: int, insert: bool, room: I64) -> int:
    """The row of a pair in the table of pairs, −1 when it is not there (and `insert` is false or the table is full)."""
    at = (key * 0x9E3779B1) & (keys.size - 1)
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
def observe(
    c: Classes, a: Agents, pairs: F64, keys: I64, room: I64, klass: I64, agent: I64, success: I8, quality: I16, run_us: I64,
    expected: I64,
) -> None:  # fmt: skip
    """Takes in attempts that ended. An outcome is worth its reported quality (basis points, −1 for none), else whether it
    succeeded; it counts for a dimension by the weight that the class gives to that."""
    for i in range(klass.size):
        worth = quality[i] / k.SCALE if quality[i] >= 0 else float(success[i])
        needs = range(c.need_from[klass[i]], c.need_from[klass[i]] + c.need_count[klass[i]])
        weights = 0
        for need in needs:
            weights += c.need_weight[need]
        if weights > 0:
            for need in needs:
                weight = c.need_weight[need] / weights
                at = c.need_dimension[need]
                a.outcomes[agent[i], at] = k.LEARNED_MEMORY * a.outcomes[agent[i], at] + weight
                if weight > 0.0:
                    a.worth[agent[i], at] += weight / a.outcomes[agent[i], at] * (worth - a.worth[agent[i], at])
        row = pair_row(keys, (klass[i] << 32) | agent[i], True, room)
        if row >= 0:
            pairs[row, SUCCEEDED if success[i] else FAILED] += 1
            if success[i] and expected[i] > 0:
                off = math.log(run_us[i] / expected[i])
                pairs[row, PACE] += (off - pairs[row, PACE]) / min(pairs[row, SUCCEEDED], k.PACE_SAMPLES)


@kernel
def fold(a: Agents, agents: int) -> bool:
    """Brings `learned` up to what was observed; whether some level moved."""
    moved = False
    for agent in range(agents):
        for at in range(a.learned.shape[1]):
            declared = a.capability[agent, at]
            level = declared
            if declared >= 0 and a.outcomes[agent, at] > 0.0:
                seen = a.outcomes[agent, at]
                mean = (k.DECLARED_WEIGHT * declared + seen * a.worth[agent, at] * k.SCALE) / (k.DECLARED_WEIGHT + seen)
                # In steps of a QUANTUM, as matches are kept until some level moves. A hair more: rounding decides nothing.
                level = int(min(max(mean, declared - k.LEARNED_REACH, 0.0), declared + k.LEARNED_REACH, k.SCALE) + 1e-6)
                level = level // k.QUANTUM * k.QUANTUM
            if level != a.learned[agent, at]:
                moved = True
            a.learned[agent, at] = level
    return moved


def forget(a: Agents, pairs: F64, keys: I64, agent: int) -> None:
    """Nothing is known of an agent any more."""
    a.succeeded[agent] = a.failed[agent] = 0
    a.outcomes[agent] = a.worth[agent] = 0
    pairs[(keys >= 0) & (keys & 0xFFFFFFFF == agent)] = 0


def of_agent(keys: I64, agent: int) -> tuple[I64, I64]:
    """(classes, rows in the table of pairs) that an agent has done something of."""
    rows = np.flatnonzero((keys >= 0) & (keys & 0xFFFFFFFF == agent))
    return keys[rows] >> 32, rows

"""Searches for a way to put all members of a gang on agents. The search is depth-first and has a limit on its steps."""

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import I64
from taskquorum_server.scheduling.kernels.jit import allocating, inlined
from taskquorum_server.scheduling.kernels.reserve_kernels import fits_in


@allocating
def pack(kind_of: I64, demand: I64, cost: I64, room: I64, seats: I64) -> bool:
    """Writes an agent for each member to `seats`, and subtracts the members from `room`. Returns False if it finds no way.

    Members of one kind (`kind_of`, i64[members]) are interchangeable. `demand` (i64[kinds, resources]) has their sizes. `cost`
    (i64[kinds, agents]) is −1 where a kind cannot run, and agents with lower costs are tried first. The kind with the fewest
    spare places is seated first. Among agents of equal cost, those that the fewest kinds can use come first.
    """
    kinds, agents = cost.shape
    spare = np.zeros(kinds, np.int64)
    rivals = np.zeros(agents, np.int64)
    for kind in kind_of:
        spare[kind] -= 1
    for kind in range(kinds):
        for agent in range(agents):
            if cost[kind, agent] >= 0:
                spare[kind] += _places(demand[kind], room[agent], kind_of.size)
                rivals[agent] += 1
        if spare[kind] < 0:
            return False
    candidates = np.full((kinds, agents + 1), -1, np.int64)
    keys = np.empty(agents, np.int64)
    for kind in range(kinds):
        for agent in range(agents):
            keys[agent] = cost[kind, agent] * (kinds + 1) + rivals[agent]
        count = 0
        for agent in np.argsort(keys, kind="mergesort"):  # type: ignore[assignment]
            if cost[kind, agent] >= 0:
                candidates[kind, count] = agent
                count += 1
    urgency = np.empty(kind_of.size, np.int64)
    for member in range(kind_of.size):
        urgency[member] = spare[kind_of[member]] * kinds + kind_of[member]
    return _search(np.argsort(urgency, kind="mergesort"), kind_of, demand, candidates, room, seats)


@inlined
def _places(demand: I64, room: I64, most: int) -> int:
    for resource in range(demand.size):
        if demand[resource] > 0:
            most = min(most, max(0, room[resource]) // demand[resource])
    return most


@allocating
def _search(order: I64, kind_of: I64, demand: I64, candidates: I64, room: I64, seats: I64) -> bool:
    positions = np.zeros(order.size, np.int64)
    depth = 0
    for _ in range(k.GANG_STEPS + candidates.size):
        kind = kind_of[order[depth]]
        agent = candidates[kind, positions[depth]]
        if agent < 0:
            depth -= 1
            if depth < 0:
                return False
            add_demand(room[seats[order[depth]]], demand[kind_of[order[depth]]], 1)
            positions[depth] += 1
        elif not fits_in(demand[kind], room[agent]):
            positions[depth] += 1
        else:
            seats[order[depth]] = agent
            add_demand(room[agent], demand[kind], -1)
            depth += 1
            if depth == order.size:
                return True
            # Interchangeable members take their agents in order, so that no combination is tried twice.
            positions[depth] = positions[depth - 1] if kind_of[order[depth]] == kind else 0
    return False


@inlined
def add_demand(room: I64, demand: I64, times: int) -> None:
    for resource in range(demand.size):
        room[resource] += times * demand[resource]

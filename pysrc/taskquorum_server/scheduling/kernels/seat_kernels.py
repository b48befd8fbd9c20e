"""Places all members of a gang at once, or reserves agents for them.

A gang reserves nothing if a limit holds it back, or if it would not fit even on idle agents.
"""

import numpy as np

from taskquorum_server.scheduling.columns import (
    CAPACITY,
    GATHERED,
    I64,
    PENDING,
    PENDING_COUNT,
    QUEUED_COUNT,
    Agents,
    Classes,
    Groups,
    Match,
    Queue,
    Reservations,
    Scores,
    Shares,
    Slice,
    Tasks,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import lease, release
from taskquorum_server.scheduling.kernels.device_kernels import choose_devices, hold_devices
from taskquorum_server.scheduling.kernels.gang_kernels import are_limits_open, join, lead, list_members, part
from taskquorum_server.scheduling.kernels.group_kernels import pop, uncount_queued
from taskquorum_server.scheduling.kernels.jit import allocating, inlined
from taskquorum_server.scheduling.kernels.limit_kernels import start_with
from taskquorum_server.scheduling.kernels.match_kernels import fit_now, is_excluded, match_row, write_terms
from taskquorum_server.scheduling.kernels.order_kernels import serve
from taskquorum_server.scheduling.kernels.packing_kernels import add_demand, pack
from taskquorum_server.scheduling.kernels.reserve_kernels import (
    close_reserved,
    first_with_room,
    fits_in,
    hold,
    may_search,
    needs_reservation,
    room_at,
)
from taskquorum_server.scheduling.kernels.score_kernels import choose, follow, follow_lease


@allocating
def place_gang(
    t: Tasks, q: Queue, g: Groups, c: Classes, a: Agents, m: Match, s: Shares, v: Scores, out: Slice, flow_count: int, group: int,
    placed: int, agents: int, now_us: int,
) -> int:  # fmt: skip
    """Places the gang at the front of `group`, writes it to `out` from row `placed` on, and returns its size.

    Returns 0 if the gang has to wait. Returns −1 and takes the gang out of the queue if it is no longer complete.
    """
    leader, r = g.root[group], out.reservations
    gang = t.gang[leader]
    size = q.gangs.size[gang]
    if q.gangs.waiting[gang] < size:
        pop(t, g, group)
        q.cell[QUEUED_COUNT] -= 1
        t.state[leader] = GATHERED
        q.gangs.leader[gang] = -1
        return -1
    members, seats = out.task[placed : placed + size], np.empty(size, np.int64)
    list_members(t, q, gang, members)
    may_start = are_limits_open(t, q, s.limits, members, now_us)
    fits = may_start and q.gangs.blocked[gang] != q.cell[CAPACITY] and _has_slots(t, c, a, r, members, agents)
    fits = fits and _plan(t, q, c, a, m, s, r, members, agents, now_us, True, seats)
    if fits:
        serve(t, s, out.flows, flow_count, leader)
        # The best agent of one member may be the only agent of another, so the planned seats are the fallback.
        fits = _seat(t, q, c, a, m, s, v, out, placed, np.full(size, -1, np.int64), agents, now_us)
        fits = fits or _seat(t, q, c, a, m, s, v, out, placed, seats, agents, now_us)
    if not fits:
        if may_start:
            q.gangs.blocked[gang] = q.cell[CAPACITY]
            if may_search(s, r, t.klass[leader]) and _plan(t, q, c, a, m, s, r, members, agents, now_us, False, seats):
                _reserve_seats(t, q, c, a, m, s, r, members, seats, agents, now_us)
        return 0
    pop(t, g, group)
    q.cell[QUEUED_COUNT] -= 1
    for row in members:
        uncount_queued(t, s, row)
        t.state[row] = PENDING
        q.cell[PENDING_COUNT] += 1
        start_with(s.limits, t.limit[row], now_us)
    lead(t, q, g, gang)
    return size


@inlined
def _free(a: Agents, r: Reservations, agent: int, resource: int) -> int:
    """Returns the amount of a resource that is neither in use nor reserved."""
    free = max(0, a.total[agent, resource] - a.leased[agent, resource])
    return min(free, r.extra[agent, resource]) if a.reserved_for[agent] >= 0 else free


@inlined
def _has_slots(t: Tasks, c: Classes, a: Agents, r: Reservations, members: I64, agents: int) -> bool:
    """Rules out most waiting gangs of a busy cluster without a search."""
    missing = 0
    for row in members:
        missing += c.demand[t.klass[row], 0]
    for agent in range(agents):
        if a.placeable[agent]:
            missing -= _free(a, r, agent, 0)
    return missing <= 0


@allocating
def _plan(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, r: Reservations, members: I64, agents: int, now_us: int,
    starts_now: bool, seats: I64,
) -> bool:  # fmt: skip
    """Finds an agent for each member. Unless the gang `starts_now`, it assumes that the running tasks have finished, and prefers
    the agents that have room soonest.
    """
    kind_of, examples = np.empty(members.size, np.int64), np.empty(members.size, np.int64)
    kinds, resources = _sort_into_kinds(t, c, members, kind_of, examples), c.demand.shape[1]
    demand, cost = np.zeros((kinds, resources), np.int64), np.full((kinds, agents), -1, np.int64)
    room, extra = np.empty((agents, resources), np.int64), np.empty(resources, np.int64)
    for agent in range(agents):
        for resource in range(resources):
            room[agent, resource] = _free(a, r, agent, resource) if starts_now else a.total[agent, resource]
    for kind in range(kinds):
        row = examples[kind]
        add_demand(demand[kind], c.demand[t.klass[row]], 1)
        matches = m.value[match_row(c, a, m, q.cell, agents, t.klass[row])]
        for agent in range(agents):
            if matches[agent] < 0 or not a.placeable[agent] or is_excluded(q.pool, t.excluded[row], agent):
                continue
            if not starts_now and r.wanted_by[agent] >= 0:
                continue
            if fit_now(c, a, m, t.klass[row], agent) >= 0:
                cost[kind, agent] = 0
            elif not starts_now:
                cost[kind, agent] = 1
                if needs_reservation(demand[kind]):
                    cost[kind, agent] += max(0, room_at(t, c, a, s, demand[kind], agent, now_us, False, extra) - now_us)
    if starts_now:
        return pack(kind_of, demand, cost, room, seats)
    _round_to_devices(a, demand, room)
    if not pack(kind_of, demand, cost, room, seats) or not _fits_idle_devices(a, kind_of, demand, seats):
        return False
    _prefer_free_seats(a, kind_of, demand, cost, room, seats)
    return True


@inlined
def _round_to_devices(a: Agents, demand: I64, room: I64) -> None:
    """If all members that need a device need the same part of one, leaves out the remainder of each device."""
    for resource in range(demand.shape[1]):
        share = 0
        for kind in range(demand.shape[0]):
            if demand[kind, resource] > 0:
                share = demand[kind, resource] if share == 0 or share == demand[kind, resource] else -1
        for agent in range(room.shape[0]):
            size = a.device_size[agent, resource]
            if 0 < share < size:
                room[agent, resource] -= room[agent, resource] // size * (size % share)


@allocating
def _fits_idle_devices(a: Agents, kind_of: I64, demand: I64, seats: I64) -> bool:
    """Returns whether the members would fit on their agents' devices. It leaves the devices as they were."""
    leased, fits = a.device_leased.copy(), True
    a.device_leased[:] = 0
    for member in range(seats.size):
        devices = choose_devices(a, demand[kind_of[member]], seats[member])
        fits = fits and devices >= 0
        if devices > 0:
            hold_devices(a, demand[kind_of[member]], seats[member], devices, 1)
    for agent in range(leased.shape[0]):
        for device in range(leased.shape[1]):
            a.device_leased[agent, device] = leased[agent, device]
    return fits


@inlined
def _sort_into_kinds(t: Tasks, c: Classes, members: I64, kind_of: I64, examples: I64) -> int:
    """Numbers the sets of interchangeable members, writes one member of each to `examples`, and returns their number."""
    kinds = 0
    for i in range(members.size):
        row = examples[kinds] = members[i]
        kind = 0
        while c.form[t.klass[examples[kind]]] != c.form[t.klass[row]] or t.excluded[examples[kind]] != t.excluded[row]:
            kind += 1
        kind_of[i], kinds = kind, max(kinds, kind + 1)
    return kinds


@inlined
def _prefer_free_seats(a: Agents, kind_of: I64, demand: I64, cost: I64, room: I64, seats: I64) -> None:
    """Moves the members whose planned seats are still occupied to seats that are free now, so that the gang collects those."""
    for agent in range(room.shape[0]):
        add_demand(room[agent], a.leased[agent], -1)
    for member in range(seats.size):
        kind = kind_of[member]
        add_demand(room[seats[member]], demand[kind], 1)
        if not fits_in(demand[kind], room[seats[member]]):
            for agent in range(room.shape[0]):
                if cost[kind, agent] == 0 and fits_in(demand[kind], room[agent]):
                    seats[member] = agent
                    break
        add_demand(room[seats[member]], demand[kind], -1)


@allocating
def _reserve_seats(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, r: Reservations, members: I64, seats: I64, agents: int,
    now_us: int,
) -> None:  # fmt: skip
    """Reserves the planned seats. Other tasks may use them until every member could have an agent."""
    earliest, extra = 0, np.empty(c.demand.shape[1], np.int64)
    for i in range(members.size):
        klass = t.klass[members[i]]
        if i == 0 or klass != t.klass[members[i - 1]]:
            matches = m.value[match_row(c, a, m, q.cell, agents, klass)]
            earliest = max(earliest, first_with_room(t, c, a, s, matches, c.demand[klass], agents, now_us, False, extra)[1])
    for i in range(members.size):
        agent, klass = seats[i], t.klass[members[i]]
        if a.reserved_for[agent] < 0:
            hold(t, q, a, s, r, members[0], agent, earliest, a.total[agent] - a.leased[agent])
        for resource in range(c.demand.shape[1]):
            r.extra[agent, resource] = max(0, r.extra[agent, resource] - c.demand[klass, resource])
        matches = m.value[match_row(c, a, m, q.cell, agents, klass)]
        for other in range(agents):
            if matches[other] >= 0 and r.wanted_by[other] < 0:
                r.wanted_by[other] = members[0]


@allocating
def _seat(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, v: Scores, out: Slice, placed: int, seats: I64, agents: int,
    now_us: int,
) -> bool:  # fmt: skip
    """Leases the given agent for each member, or its best agent where `seats` has −1. Leases nothing if a member does not fit."""
    members, r, capacity = out.task[placed : placed + seats.size], out.reservations, q.cell[CAPACITY]
    seated = 0
    for row in members:
        klass, agent = t.klass[row], seats[seated]
        if agent < 0:
            close_reserved(q, a, r, row, c.demand[klass], np.inf)
            agent, _ = choose(q, c, a, m, v, agents, klass, t.excluded[row], r.closed)
        match_row(c, a, m, q.cell, agents, klass)
        if agent < 0 or fit_now(c, a, m, klass, agent) < 0:
            break
        write_terms(c, a, m, klass, v.standings, out.spread, agent, out.terms, placed + seated)
        out.agent[placed + seated] = agent
        part(t, q, row)
        lease(t, c, a, s, row, agent, now_us)
        add_demand(r.extra[agent], c.demand[klass], -1)
        follow_lease(c, a, m, v, agents, agent, out.spread)
        seated += 1
    if seated == members.size:
        return True
    for row in members[:seated]:
        add_demand(r.extra[t.agent[row]], c.demand[t.klass[row]], 1)
        release(t, q, c, a, s, row, 0)
        join(t, q, row)
    q.gangs.leader[t.gang[members[0]]], q.cell[CAPACITY] = members[0], capacity
    follow(c, a, m, v, v.weights, agents, out.spread)
    return False

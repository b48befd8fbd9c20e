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
    tasks: Tasks,
    queue: Queue,
    groups: Groups,
    classes: Classes,
    fleet: Agents,
    matching: Match,
    shares: Shares,
    scores: Scores,
    out: Slice,
    flow_count: int,
    group: int,
    placed: int,
    agents: int,
    now_us: int,
) -> int:
    """Places the gang at the front of `group`, writes it to `out` from row `placed` on, and returns its size.

    Returns 0 if the gang has to wait. Returns −1 and takes the gang out of the queue if it is no longer complete.
    """
    leader = groups.root[group]
    reservations = out.reservations
    gang = tasks.gang[leader]
    size = queue.gangs.size[gang]
    if queue.gangs.waiting[gang] < size:
        pop(tasks, groups, group)
        queue.cell[QUEUED_COUNT] -= 1
        tasks.state[leader] = GATHERED
        queue.gangs.leader[gang] = -1
        return -1
    members = out.task[placed : placed + size]
    seats = np.empty(size, np.int64)
    list_members(tasks, queue, gang, members)
    may_start = are_limits_open(tasks, queue, shares.limits, members, now_us)
    fits = (
        may_start
        and queue.gangs.blocked[gang] != queue.cell[CAPACITY]
        and _has_slots(tasks, classes, fleet, reservations, members, agents)
    )
    fits = fits and _plan(tasks, queue, classes, fleet, matching, shares, reservations, members, agents, now_us, True, seats)
    if fits:
        serve(tasks, shares, out.flows, flow_count, leader)
        # The best agent of one member may be the only agent of another, so the planned seats are the fallback.
        fits = _seat(
            tasks, queue, classes, fleet, matching, shares, scores, out, placed, np.full(size, -1, np.int64), agents, now_us
        )
        fits = fits or _seat(tasks, queue, classes, fleet, matching, shares, scores, out, placed, seats, agents, now_us)
    if not fits:
        if may_start:
            queue.gangs.blocked[gang] = queue.cell[CAPACITY]
            if may_search(shares, reservations, tasks.klass[leader]) and _plan(
                tasks, queue, classes, fleet, matching, shares, reservations, members, agents, now_us, False, seats
            ):
                _reserve_seats(tasks, queue, classes, fleet, matching, shares, reservations, members, seats, agents, now_us)
        return 0
    pop(tasks, groups, group)
    queue.cell[QUEUED_COUNT] -= 1
    for row in members:
        uncount_queued(tasks, shares, row)
        tasks.state[row] = PENDING
        queue.cell[PENDING_COUNT] += 1
        start_with(shares.limits, tasks.limit[row], now_us)
    lead(tasks, queue, groups, gang)
    return size


@inlined
def _free(fleet: Agents, reservations: Reservations, agent: int, resource: int) -> int:
    """Returns the amount of a resource that is neither in use nor reserved."""
    free = max(0, fleet.total[agent, resource] - fleet.leased[agent, resource])
    return min(free, reservations.extra[agent, resource]) if fleet.reserved_for[agent] >= 0 else free


@inlined
def _has_slots(tasks: Tasks, classes: Classes, fleet: Agents, reservations: Reservations, members: I64, agents: int) -> bool:
    """Rules out most waiting gangs of a busy cluster without a search."""
    missing = 0
    for row in members:
        missing += classes.demand[tasks.klass[row], 0]
    for agent in range(agents):
        if fleet.placeable[agent]:
            missing -= _free(fleet, reservations, agent, 0)
    return missing <= 0


@allocating
def _plan(
    tasks: Tasks,
    queue: Queue,
    classes: Classes,
    fleet: Agents,
    matching: Match,
    shares: Shares,
    reservations: Reservations,
    members: I64,
    agents: int,
    now_us: int,
    starts_now: bool,
    seats: I64,
) -> bool:
    """Finds an agent for each member. Unless the gang `starts_now`, it assumes that the running tasks have finished, and prefers
    the agents that have room soonest.
    """
    kind_of = np.empty(members.size, np.int64)
    examples = np.empty(members.size, np.int64)
    kinds = _sort_into_kinds(tasks, classes, members, kind_of, examples)
    resources = classes.demand.shape[1]
    demand = np.zeros((kinds, resources), np.int64)
    cost = np.full((kinds, agents), -1, np.int64)
    room = np.empty((agents, resources), np.int64)
    extra = np.empty(resources, np.int64)
    for agent in range(agents):
        for resource in range(resources):
            room[agent, resource] = _free(fleet, reservations, agent, resource) if starts_now else fleet.total[agent, resource]
    for kind in range(kinds):
        row = examples[kind]
        add_demand(demand[kind], classes.demand[tasks.klass[row]], 1)
        matches = matching.value[match_row(classes, fleet, matching, queue.cell, agents, tasks.klass[row])]
        for agent in range(agents):
            if matches[agent] < 0 or not fleet.placeable[agent] or is_excluded(queue.pool, tasks.excluded[row], agent):
                continue
            if not starts_now and reservations.wanted_by[agent] >= 0:
                continue
            if fit_now(classes, fleet, matching, tasks.klass[row], agent) >= 0:
                cost[kind, agent] = 0
            elif not starts_now:
                cost[kind, agent] = 1
                if needs_reservation(demand[kind]):
                    cost[kind, agent] += max(
                        0, room_at(tasks, classes, fleet, shares, demand[kind], agent, now_us, False, extra) - now_us
                    )
    if starts_now:
        return pack(kind_of, demand, cost, room, seats)
    _round_to_devices(fleet, demand, room)
    if not pack(kind_of, demand, cost, room, seats) or not _fits_idle_devices(fleet, kind_of, demand, seats):
        return False
    _prefer_free_seats(fleet, kind_of, demand, cost, room, seats)
    return True


@inlined
def _round_to_devices(fleet: Agents, demand: I64, room: I64) -> None:
    """If all members that need a device need the same part of one, leaves out the remainder of each device."""
    for resource in range(demand.shape[1]):
        share = 0
        for kind in range(demand.shape[0]):
            if demand[kind, resource] > 0:
                share = demand[kind, resource] if share == 0 or share == demand[kind, resource] else -1
        for agent in range(room.shape[0]):
            size = fleet.device_size[agent, resource]
            if 0 < share < size:
                room[agent, resource] -= room[agent, resource] // size * (size % share)


@allocating
def _fits_idle_devices(fleet: Agents, kind_of: I64, demand: I64, seats: I64) -> bool:
    """Returns whether the members would fit on their agents' devices. It leaves the devices as they were."""
    leased = fleet.device_leased.copy()
    fits = True
    fleet.device_leased[:] = 0
    for member in range(seats.size):
        devices = choose_devices(fleet, demand[kind_of[member]], seats[member])
        fits = fits and devices >= 0
        if devices > 0:
            hold_devices(fleet, demand[kind_of[member]], seats[member], devices, 1)
    for agent in range(leased.shape[0]):
        for device in range(leased.shape[1]):
            fleet.device_leased[agent, device] = leased[agent, device]
    return fits


@inlined
def _sort_into_kinds(tasks: Tasks, classes: Classes, members: I64, kind_of: I64, examples: I64) -> int:
    """Numbers the sets of interchangeable members, writes one member of each to `examples`, and returns their number."""
    kinds = 0
    for i in range(members.size):
        row = examples[kinds] = members[i]
        kind = 0
        while (
            classes.form[tasks.klass[examples[kind]]] != classes.form[tasks.klass[row]]
            or tasks.excluded[examples[kind]] != tasks.excluded[row]
        ):
            kind += 1
        kind_of[i] = kind
        kinds = max(kinds, kind + 1)
    return kinds


@inlined
def _prefer_free_seats(fleet: Agents, kind_of: I64, demand: I64, cost: I64, room: I64, seats: I64) -> None:
    """Moves the members whose planned seats are still occupied to seats that are free now, so that the gang collects those."""
    for agent in range(room.shape[0]):
        add_demand(room[agent], fleet.leased[agent], -1)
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
    tasks: Tasks,
    queue: Queue,
    classes: Classes,
    fleet: Agents,
    matching: Match,
    shares: Shares,
    reservations: Reservations,
    members: I64,
    seats: I64,
    agents: int,
    now_us: int,
) -> None:
    """Reserves the planned seats. Other tasks may use them until every member could have an agent."""
    earliest = 0
    extra = np.empty(classes.demand.shape[1], np.int64)
    for i in range(members.size):
        klass = tasks.klass[members[i]]
        if i == 0 or klass != tasks.klass[members[i - 1]]:
            matches = matching.value[match_row(classes, fleet, matching, queue.cell, agents, klass)]
            earliest = max(
                earliest,
                first_with_room(tasks, classes, fleet, shares, matches, classes.demand[klass], agents, now_us, False, extra)[1],
            )
    for i in range(members.size):
        agent = seats[i]
        klass = tasks.klass[members[i]]
        if fleet.reserved_for[agent] < 0:
            hold(tasks, queue, fleet, shares, reservations, members[0], agent, earliest, fleet.total[agent] - fleet.leased[agent])
        for resource in range(classes.demand.shape[1]):
            reservations.extra[agent, resource] = max(0, reservations.extra[agent, resource] - classes.demand[klass, resource])
        matches = matching.value[match_row(classes, fleet, matching, queue.cell, agents, klass)]
        for other in range(agents):
            if matches[other] >= 0 and reservations.wanted_by[other] < 0:
                reservations.wanted_by[other] = members[0]


@allocating
def _seat(
    tasks: Tasks,
    queue: Queue,
    classes: Classes,
    fleet: Agents,
    matching: Match,
    shares: Shares,
    scores: Scores,
    out: Slice,
    placed: int,
    seats: I64,
    agents: int,
    now_us: int,
) -> bool:
    """Leases the given agent for each member, or its best agent where `seats` has −1. Leases nothing if a member does not fit."""
    members = out.task[placed : placed + seats.size]
    reservations = out.reservations
    capacity = queue.cell[CAPACITY]
    seated = 0
    for row in members:
        klass = tasks.klass[row]
        agent = seats[seated]
        if agent < 0:
            close_reserved(queue, fleet, reservations, row, classes.demand[klass], np.inf)
            agent, _ = choose(
                queue, classes, fleet, matching, scores, agents, klass, tasks.excluded[row], -1, reservations.closed
            )
        match_row(classes, fleet, matching, queue.cell, agents, klass)
        if agent < 0 or fit_now(classes, fleet, matching, klass, agent) < 0:
            break
        write_terms(classes, fleet, matching, klass, scores.standings, out.spread, agent, out.terms, placed + seated)
        out.agent[placed + seated] = agent
        part(tasks, queue, row)
        lease(tasks, classes, fleet, shares, row, agent, now_us)
        add_demand(reservations.extra[agent], classes.demand[klass], -1)
        follow_lease(classes, fleet, matching, scores, agents, agent, out.spread)
        seated += 1
    if seated == members.size:
        return True
    for row in members[:seated]:
        add_demand(reservations.extra[tasks.agent[row]], classes.demand[tasks.klass[row]], 1)
        release(tasks, queue, classes, fleet, shares, row, 0)
        join(tasks, queue, row)
    queue.gangs.leader[tasks.gang[members[0]]] = members[0]
    queue.cell[CAPACITY] = capacity
    follow(classes, fleet, matching, scores, scores.weights, agents, out.spread)
    return False

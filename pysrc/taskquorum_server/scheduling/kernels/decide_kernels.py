"""Places a batch of tasks by combining the queue order with the agent scores.

Each placement leases its capacity before the next task is considered. A task that can be placed is never skipped in favour of a
later task, unless the capacity is reserved for an earlier task that does not fit yet (see reserve_kernels.py).
"""

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    BY_AREA,
    CAPACITY,
    I64,
    PENDING,
    PENDING_COUNT,
    QUEUED_COUNT,
    RESERVED_COUNT,
    SCORED_MADE,
    SETTLED,
    STALLED,
    STALLED_COUNT,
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
    UnitCosts,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import duration_of, lease
from taskquorum_server.scheduling.kernels.group_kernels import head, pop, uncount_queued
from taskquorum_server.scheduling.kernels.jit import inlined, kernel
from taskquorum_server.scheduling.kernels.limit_kernels import is_closed, start_with
from taskquorum_server.scheduling.kernels.match_kernels import write_terms
from taskquorum_server.scheduling.kernels.order_kernels import (
    next_flow,
    open_flows,
    put,
    serve,
    sift_down,
)
from taskquorum_server.scheduling.kernels.reserve_kernels import (
    close_reserved,
    may_search,
    needs_reservation,
    note_placement,
    renew,
    reserve,
)
from taskquorum_server.scheduling.kernels.score_kernels import (
    choose,
    follow,
    follow_lease,
    row_of,
)
from taskquorum_server.scheduling.kernels.seat_kernels import place_gang
from taskquorum_server.scheduling.kernels.turn_kernels import count_running, count_start, find_differences, take_turns


@kernel
def _has_slot(a: Agents, agents: int) -> bool:
    for agent in range(agents):
        if a.placeable[agent] and a.leased[agent, 0] < a.total[agent, 0]:
            return True
    return False


@kernel
def decide(
    t: Tasks, q: Queue, g: Groups, c: Classes, a: Agents, m: Match, s: Shares, u: UnitCosts, v: Scores, out: Slice, weights: I64,
    agents: int, now_us: int, order: int,
) -> int:  # fmt: skip
    """Places up to `out.task.size` tasks at cluster time `now_us`, marks them PENDING and returns their number.

    `weights` (i64[TERMS]) holds the weights of the score terms. Tasks are placed in batches of SLICE_TASKS. Another batch is only
    started if every task so far got its preferred agent, so the result is the same as with one call per batch. The function stops
    early when no queued task can be placed, or when it reaches the work limit DECISION_WORK. Tasks that did not fit are skipped
    until capacity is freed, so the next call continues where this one stopped.
    """
    if not _has_slot(a, agents):
        return 0
    heaps = out.heaps
    flows = out.flows
    spread = out.spread
    r = out.reservations
    renew(t, q, c, a, m, s, r, agents, now_us)
    flow_count = open_flows(t, q, g, s, u, now_us, order, out.values, out.places, heaps, flows)
    has_jobs, has_scarce = find_differences(q, g, s) if order == BY_AREA else (False, False)
    if has_jobs:
        count_running(t, q, g, a, s, out, agents, now_us)
    turn_work = 0
    follow(c, a, m, v, weights, agents, spread)
    free_choice = q.cell[RESERVED_COUNT] == 0
    searched = -1
    end = min(k.SLICE_TASKS, out.task.size)
    placed = 0
    work = 0
    while placed < end and work < k.DECISION_WORK:
        flow = next_flow(g, s.accounts, out, flow_count)
        if flow < 0:
            break
        if (has_jobs or has_scarce) and turn_work < k.TURN_WORK:
            turn_work += take_turns(t, q, g, c, s, out, flow, has_jobs, has_scarce, now_us)
        group = heaps[flows[flow, 2]]
        klass = g.klass[group]
        row = g.root[group]
        if is_closed(q, s.limits, g.limit[group], now_us):
            free_choice = False
            _close(g, out, flow)
            continue
        if t.gang[row] > 0:
            free_choice = False
            if placed + q.gangs.size[t.gang[row]] > end:
                break
            was_blocked = q.gangs.blocked[t.gang[row]] == q.cell[CAPACITY]
            found = place_gang(t, q, g, c, a, m, s, v, out, flow_count, group, placed, agents, now_us)
            if found > 0 or (not was_blocked and q.gangs.blocked[t.gang[row]] == q.cell[CAPACITY]):
                work += agents * q.gangs.size[t.gang[row]]
            if found == 0:
                _close(g, out, flow)
            else:
                placed += max(found, 0)
                _advance(t, q, g, s, u, out, flow, now_us, order)
            continue
        agent, other, cost = _choose_agent(t, q, c, a, m, s, v, r, row, agents, now_us)
        work += cost
        if agent < 0:
            free_choice = False
            if needs_reservation(c.demand[klass]) and c.form[klass] != searched and may_search(s, r, klass):
                searched = c.form[klass] if t.excluded[row] < 0 else -1
                reserve(t, q, c, a, m, s, r, row, agents, now_us)
                work += agents
            if t.excluded[row] >= 0 or now_us < t.patient_until[row]:
                _stall(t, q, g, group, row)
                _advance(t, q, g, s, u, out, flow, now_us, order)
            else:
                _close(g, out, flow)
            continue
        serve(t, s, flows, flow_count, row)
        _assign(t, q, g, c, a, m, s, v, out, group, agent, other, placed, now_us)
        placed += 1
        if has_jobs:
            count_start(out, group)
        if q.cell[RESERVED_COUNT] > 0:
            note_placement(t, q, c, a, r, row)
            searched = -1
        follow_lease(c, a, m, v, agents, agent, spread)
        _advance(t, q, g, s, u, out, flow, now_us, order)
        if placed == end and free_choice and _have_room(t, c, a, out, end - k.SLICE_TASKS, end):
            end = min(end + k.SLICE_TASKS, out.task.size)
    last = max(0, placed - 1) // k.SLICE_TASKS * k.SLICE_TASKS
    q.cell[SETTLED] = 1 if _have_room(t, c, a, out, last, placed) else 0
    return placed


@inlined
def _choose_agent(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, v: Scores, r: Reservations, row: int, agents: int, now_us: int
) -> tuple[int, int, int]:
    """Returns the agent for a task and the runner-up (each −1 if there is none), and the work to count against DECISION_WORK."""
    klass = t.klass[row]
    made = v.cell[SCORED_MADE]
    if q.blocked[klass] == q.cell[CAPACITY]:
        return -1, -1, 0
    close_reserved(q, a, r, row, c.demand[klass], now_us + duration_of(t, s, row))
    is_patient = now_us < t.patient_until[row]
    avoided = t.failed_on[row]
    while True:
        agent, other = choose(q, c, a, m, v, agents, klass, t.excluded[row], avoided, r.closed)
        if agent >= 0 or avoided < 0 or is_patient:
            break
        avoided = -1
    if agent < 0 and t.excluded[row] < 0 and not is_patient:
        at = 0
        while r.closed[at] >= 0 and v.value[row_of(v, c.form[klass]), r.closed[at]] < 0:
            at += 1
        # If a reserved agent has room, a shorter task of the same class may still use it.
        if r.closed[at] < 0:
            q.blocked[klass] = q.cell[CAPACITY]
    return agent, other, agents * (1 + k.SCORING * (v.cell[SCORED_MADE] - made))


@inlined
def _assign(
    t: Tasks, q: Queue, g: Groups, c: Classes, a: Agents, m: Match, s: Shares, v: Scores, out: Slice, group: int, agent: int,
    other: int, placed: int, now_us: int,
) -> None:  # fmt: skip
    """Takes the first task of a group out of the queue, assigns it to `agent`, and records the placement in row `placed` of
    `out`.
    """
    klass = g.klass[group]
    row = g.root[group]
    spread = out.spread
    pop(t, g, group)
    q.cell[QUEUED_COUNT] -= 1
    uncount_queued(t, s, row)
    write_terms(c, a, m, klass, v.standings, spread, agent, out.terms, placed)
    if other >= 0:
        out.other[placed] = other
        write_terms(c, a, m, klass, v.standings, spread, other, out.other_terms, placed)
    out.task[placed] = row
    out.agent[placed] = agent
    t.state[row] = PENDING
    q.cell[PENDING_COUNT] += 1
    lease(t, c, a, s, row, agent, now_us)
    start_with(s.limits, t.limit[row], now_us)


@inlined
def _stall(t: Tasks, q: Queue, g: Groups, group: int, row: int) -> None:
    """Sets the first task of a group aside as STALLED, because it excludes or avoids every agent that has room."""
    pop(t, g, group)
    q.cell[QUEUED_COUNT] -= 1
    t.state[row] = STALLED
    q.stalled[q.cell[STALLED_COUNT]] = row
    q.cell[STALLED_COUNT] += 1


@kernel
def _have_room(t: Tasks, c: Classes, a: Agents, out: Slice, first: int, end: int) -> bool:
    """Returns whether the agents chosen for tasks `first` to `end` each have room for another task of the same size.

    If so, no task lost its preferred agent to another task, and reassigning them cannot give a better result (see
    `slice_kernels.shape_of`).
    """
    for i in range(first, end):
        for r in range(a.total.shape[1]):
            if c.demand[t.klass[out.task[i]], r] > max(0, a.total[out.agent[i], r] - a.leased[out.agent[i], r]):
                return False
    return True


@inlined
def _advance(
    t: Tasks, q: Queue, g: Groups, s: Shares, u: UnitCosts, out: Slice, flow: int, now_us: int, order: int
) -> None:  # fmt: skip
    """Re-sorts one tenant's heap of task groups (`flow`) after a task was taken from the group at the top."""
    start = out.flows[flow, 2]
    group = out.heaps[start]
    if head(t, q, g, group) < 0:
        _close(g, out, flow)
    else:
        put(t, g, s, u, group, now_us, order, out.values, out.places)
        sift_down(g, out.values, out.places, out.heaps, start, out.flows[flow, 3], 0)


@inlined
def _close(g: Groups, out: Slice, flow: int) -> None:
    """Removes the top group from one tenant's heap of task groups (`flow`), so that its tasks are skipped for the rest of this
    scheduling round.
    """
    start = out.flows[flow, 2]
    out.flows[flow, 3] -= 1
    out.heaps[start] = out.heaps[start + out.flows[flow, 3]]
    sift_down(g, out.values, out.places, out.heaps, start, out.flows[flow, 3], 0)

"""Places a batch of tasks by combining the queue order with the agent scores.

Each placement leases its capacity before the next task is considered. A task that can be placed is never skipped in favour of a
later task, unless the capacity is reserved for an earlier task that does not fit yet (see reserve_kernels.py).
"""

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import (
    CAPACITY,
    HARD_ROW,
    I64,
    KEPT,
    PENDING,
    PENDING_COUNT,
    QUEUED_COUNT,
    SCORED_MADE,
    SETTLED,
    STALLED,
    STALLED_COUNT,
    Agents,
    Classes,
    Groups,
    Match,
    Queue,
    Scores,
    Shares,
    Slice,
    Tasks,
    UnitCosts,
)
from taskquorum_server.scheduling.kernels.capacity_kernels import duration_of, lease
from taskquorum_server.scheduling.kernels.gang_kernels import place_gang, unseat
from taskquorum_server.scheduling.kernels.group_kernels import head, pop, uncount_queued
from taskquorum_server.scheduling.kernels.jit import inlined, kernel
from taskquorum_server.scheduling.kernels.limit_kernels import is_closed, start_with
from taskquorum_server.scheduling.kernels.match_kernels import match_row, write_terms
from taskquorum_server.scheduling.kernels.order_kernels import (
    next_flow,
    open_flows,
    put,
    sift_down,
)
from taskquorum_server.scheduling.kernels.reserve_kernels import (
    is_hard,
    kept_for,
    may_pass,
    needs_reservation,
    reserve,
)
from taskquorum_server.scheduling.kernels.score_kernels import (
    choose,
    follow,
    follow_lease,
    row_of,
)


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
    heaps, flows, spread, extra, waits = out.heaps, out.flows, out.spread, out.extra, out.waits
    flow_count = open_flows(t, q, g, s, u, now_us, order, out.values, out.places, heaps, flows)
    follow(c, a, m, v, weights, agents, spread)
    waits[0] = 0
    reserved, reserved_at = -1, 0
    kept = kept_for(t, q)
    if kept >= 0:
        reserved, reserved_at = _reserve_for(t, q, c, a, m, s, t.klass[kept], is_hard(t, kept), agents, now_us, extra)
    free_choice = kept < 0
    end = min(k.SLICE_TASKS, out.task.size)
    placed = 0
    work = 0
    while placed < end and work < k.DECISION_WORK:
        flow = next_flow(s, flows, flow_count, s.total[0])
        if flow < 0:
            break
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
            placed += _decide_gang(t, q, g, c, a, m, s, u, v, out, weights, flow, reserved, placed, agents, now_us, order)
            work += agents * q.gangs.size[t.gang[row]]
            continue
        demand = c.demand[klass]
        guarded = reserved if row != kept else -1
        agent, other, blocked, cost = _choose_agent(t, q, c, a, m, s, v, klass, row, agents, now_us, guarded, reserved_at, extra)
        work += cost
        if agent < 0:
            free_choice = False
            if t.excluded[row] >= 0:
                _stall(t, q, g, group, row)
                _advance(t, q, g, s, u, out, flow, now_us, order)
                continue
            if reserved < 0 and blocked and needs_reservation(demand):
                hard = is_hard(t, row)
                reserved, reserved_at = _reserve_for(t, q, c, a, m, s, klass, hard, agents, now_us, extra)
                if hard:
                    q.cell[HARD_ROW] = row
                work += agents
            _close(g, out, flow)
            continue
        _assign(t, q, g, c, a, m, s, v, out, group, agent, other, placed, now_us)
        placed += 1
        if row == kept:
            reserved = kept = q.cell[HARD_ROW] = -1
        elif agent == reserved and t.ends[row] > reserved_at:
            for r in range(demand.size):
                extra[r] -= demand[r]
        follow_lease(c, a, m, v, agents, agent, spread)
        _advance(t, q, g, s, u, out, flow, now_us, order)
        if placed == end and free_choice and _have_room(t, c, a, out, end - k.SLICE_TASKS, end):
            end = min(end + k.SLICE_TASKS, out.task.size)
    _end_slice(t, q, c, a, s, out, reserved, placed)
    return placed


@inlined
def _reserve_for(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, klass: int, hard: bool, agents: int, now_us: int, extra: I64
) -> tuple[int, int]:
    """Returns the agent to reserve for a task of this class, and the time at which that agent will have room."""
    matches = m.value[match_row(c, a, m, q.cell, agents, klass)]
    return reserve(t, c, a, s, matches, c.demand[klass], agents, now_us, hard, extra)


@inlined
def _decide_gang(
    t: Tasks, q: Queue, g: Groups, c: Classes, a: Agents, m: Match, s: Shares, u: UnitCosts, v: Scores, out: Slice, weights: I64,
    flow: int, reserved: int, placed: int, agents: int, now_us: int, order: int,
) -> int:  # fmt: skip
    """Places all members of the gang that is next in one tenant's queue (`flow`), or none of them. Returns the number of tasks
    placed.
    """
    group = out.heaps[out.flows[flow, 2]]
    found = place_gang(
        t, q, g, c, a, m, s, v, agents, now_us, group, reserved, out.spread, out.members, out.waits, out.task[placed:],
        out.agent[placed:], out.terms[placed:],
    )  # fmt: skip
    follow(c, a, m, v, weights, agents, out.spread)
    if found == 0:
        _close(g, out, flow)
    else:
        _advance(t, q, g, s, u, out, flow, now_us, order)
    return max(found, 0)


@inlined
def _choose_agent(
    t: Tasks, q: Queue, c: Classes, a: Agents, m: Match, s: Shares, v: Scores, klass: int, row: int, agents: int, now_us: int,
    reserved: int, reserved_at: int, extra: I64,
) -> tuple[int, int, bool, int]:  # fmt: skip
    """Chooses an agent for a task. Returns the best agent and the runner-up (each -1 if there is none), whether no agent has room
    for any task of this class, and the work to count against DECISION_WORK.
    """
    agent = other = -1
    work = 0
    blocked = q.blocked[klass] == q.cell[CAPACITY]
    if not blocked:
        made = v.cell[SCORED_MADE]
        closed = -1
        if reserved >= 0 and not may_pass(c.demand[klass], now_us + duration_of(t, s, row), reserved_at, extra):
            closed = reserved
        agent, other = choose(q, c, a, m, v, agents, klass, t.excluded[row], closed)
        work = agents * (1 + k.SCORING * (v.cell[SCORED_MADE] - made))
        if agent < 0 and t.excluded[row] < 0 and (closed < 0 or v.value[row_of(v, c.form[klass]), closed] < 0):
            blocked = True
            q.blocked[klass] = q.cell[CAPACITY]
    return agent, other, blocked, work


@inlined
def _assign(
    t: Tasks, q: Queue, g: Groups, c: Classes, a: Agents, m: Match, s: Shares, v: Scores, out: Slice, group: int, agent: int,
    other: int, placed: int, now_us: int,
) -> None:  # fmt: skip
    """Takes the first task of a group out of the queue, assigns it to `agent`, and records the placement in row `placed` of
    `out`.
    """
    klass, row, spread = g.klass[group], g.root[group], out.spread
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
def _end_slice(t: Tasks, q: Queue, c: Classes, a: Agents, s: Shares, out: Slice, reserved: int, placed: int) -> None:
    """Finishes a scheduling round. Frees any capacity held for a gang that could not start, records which agent is reserved, and
    records whether the last batch of tasks competed for capacity.
    """
    waits = out.waits
    if waits[0] > 0:
        unseat(t, q, c, a, s, waits[0], out.members, waits[1])
    q.cell[KEPT] = reserved
    last = max(0, placed - 1) // k.SLICE_TASKS * k.SLICE_TASKS
    q.cell[SETTLED] = 1 if _have_room(t, c, a, out, last, placed) else 0


@inlined
def _stall(t: Tasks, q: Queue, g: Groups, group: int, row: int) -> None:
    """Sets the first task of a group aside as STALLED, because every agent that has room is on the task's exclusion list."""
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

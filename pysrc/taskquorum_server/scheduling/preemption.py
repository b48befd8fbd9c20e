"""Chooses the running attempts that make room for urgent tasks."""

from collections.abc import Iterator
from typing import Final

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import I64, U16
from taskquorum_server.scheduling.kernels import match_kernels, pace_kernels
from taskquorum_server.scheduling.kernels.group_kernels import lane_of
from taskquorum_server.scheduling.view import View

SEARCHES_MAX: Final = 128
"""Maximum number of waiting tasks for which one check looks for victims. Equal tasks that find none count once."""
AGENTS_SEARCHED_MAX: Final = 32
"""Maximum number of agents on which one search tries several victims together."""

_LANE_OF: Final = np.array([lane_of(priority) for priority in range(-10, 11)])


def eligible_agents(view: View, row: int) -> NDArray[np.bool_]:
    """Returns which agents could take a task if they were idle."""
    fleet = view.fleet
    count = fleet.agent_count
    at = match_kernels.match_row(fleet.classes, fleet.agents, fleet.match, view.queue.cell, count, int(view.tasks.klass[row]))
    is_eligible: NDArray[np.bool_] = (fleet.match.value[at, :count] >= 0) & (fleet.agents.placeable[:count] != 0)
    is_eligible[view.excluded_agents(row)] = False
    return is_eligible


def agents_with_room(view: View, row: int) -> NDArray[np.bool_]:
    """Returns which agents can take a task now."""
    fits = eligible_agents(view, row).astype(np.uint8)
    pace_kernels.keep_with_room(view.fleet.classes, view.fleet.agents, int(view.tasks.klass[row]), fits)
    return fits.astype(np.bool_)


def is_cheap_to_stop(flags: U16) -> NDArray[np.bool_]:
    """Returns which attempts are preemptible, or resume from a checkpoint and have no step or gang to interrupt."""
    only_checkpointed = flags & (col.CHECKPOINTED | col.HAS_STEPS | col.IN_GANG) == col.CHECKPOINTED
    is_cheap: NDArray[np.bool_] = (flags & col.PREEMPTIBLE != 0) | only_checkpointed
    return is_cheap


def find_preemptions(view: View, held: I64, reserved: list[int], now_us: int) -> Iterator[tuple[int, I64]]:
    """Yields waiting tasks, each with the attempts in `held` that must stop for it. Those are on one agent, and at least
    PREEMPT_LANES service classes lower. The tasks in `reserved` already have room.
    """
    t = view.tasks
    s = view.shares
    is_urgent = (t.priority >= 5) & (t.flags & col.BORROWS_PRIORITY == 0)
    waiting = np.flatnonzero((t.state == col.QUEUED) & is_urgent & (t.gang == 0) & (now_us - t.ready >= k.MOVE_BEAT_US))
    if waiting.size == 0:
        return
    victims = _possible_victims(t, held, now_us)
    critical = s.accounts.critical.copy()
    limits = s.limits._replace(running=s.limits.running.copy(), next_at=s.limits.next_at.copy())
    for row in reserved:
        _count_start(limits, int(t.limit[row]), now_us)
    waiting = waiting[~np.isin(waiting, reserved)]
    waiting = waiting[np.lexsort((t.ready[waiting], -t.priority[waiting]))]
    waiting = waiting[_are_open(limits, t.limit[waiting], now_us)]
    served = 0
    for _ in range(SEARCHES_MAX):
        if waiting.size == 0 or victims.size == 0 or served == k.PREEMPT_MAX:
            return
        row = int(waiting[0])
        waiting = waiting[1:]
        own = int(_LANE_OF[t.priority[row] + 10])
        klass = int(t.klass[row])
        partition = s.accounts.partition[klass]
        capped = own == col.CRITICAL and critical[partition] >= k.CRITICAL_SLOTS * s.accounts.slots[partition]
        lower = victims[_LANE_OF[t.priority[victims] + 10] >= own + k.PREEMPT_LANES]
        chosen = None if capped else _choose_victims(view, row, lower)
        if chosen is None:
            if t.excluded[row] < 0:
                waiting = waiting[(t.klass[waiting] != klass) | (t.priority[waiting] != t.priority[row])]
            continue
        victims = victims[~np.isin(victims, chosen)]
        served += 1
        critical[partition] += view.fleet.classes.demand[klass, 0] if own == col.CRITICAL else 0
        _count_start(limits, int(t.limit[row]), now_us)
        waiting = waiting[_are_open(limits, t.limit[waiting], now_us)]
        yield row, chosen


def _possible_victims(t: col.Tasks, held: I64, now_us: int) -> I64:
    """Returns the attempts that may be preempted. Those that cost least to lose come first: the ones in the lowest service class,
    and then the ones that have run the shortest.
    """
    ran_us = now_us - t.since[held]
    flags = t.flags[held]
    has_just_begun = ran_us < k.PREEMPT_DONE * np.maximum(t.ends[held] - t.since[held], 1)
    loses_little = (flags & col.IN_GANG == 0) & ((flags & col.CHECKPOINTED != 0) | has_just_begun)
    order = np.lexsort((ran_us, -_LANE_OF[t.priority[held] + 10]))
    return held[order][((flags & col.PREEMPTIBLE != 0) | loses_little)[order]]


def _choose_victims(view: View, row: int, victims: I64) -> I64 | None:
    """Returns the attempts whose preemption makes room for a task, or None. A task that has room needs none."""
    if victims.size == 0 or agents_with_room(view, row).any():
        return None
    t = view.tasks
    victims = victims[eligible_agents(view, row)[t.agent[victims]]]
    for pool in (victims[t.flags[victims] & col.IN_GANG == 0], victims):
        chosen = _one_victim(view, row, pool)
        if chosen is None:
            chosen = _several_victims(view, row, pool[is_cheap_to_stop(t.flags[pool])])
        if chosen is not None:
            return chosen
    return None


def _one_victim(view: View, row: int, victims: I64) -> I64 | None:
    t = view.tasks
    a = view.fleet.agents
    demand = view.fleet.classes.demand
    agents = t.agent[victims]
    needs = demand[t.klass[row]]
    frees_enough = ((a.total[agents] - a.leased[agents] + demand[t.klass[victims]] >= needs) | (needs == 0)).all(axis=1)
    return next((one for one in victims[frees_enough, None] if _make_room(view, row, one)), None)


def _several_victims(view: View, row: int, victims: I64) -> I64 | None:
    """Returns the fewest victims on any one agent that make room together."""
    agents = view.tasks.agent[victims]
    options = []
    for agent in list(dict.fromkeys(agents.tolist()))[:AGENTS_SEARCHED_MAX]:
        needed = victims[agents == agent]
        if not _make_room(view, row, needed):
            continue
        for victim in needed[::-1].tolist():
            others = needed[needed != victim]
            if others.size and _make_room(view, row, others):
                needed = others
        options.append(needed)
    return min(options, key=len, default=None)


def _make_room(view: View, row: int, victims: I64) -> bool:
    return pace_kernels.would_make_room(view.tasks, view.fleet.classes, view.fleet.agents, int(view.tasks.klass[row]), victims)


def _are_open(limits: col.Limits, limit: I64, now_us: int) -> NDArray[np.bool_]:
    """Returns which of the limits in `limit` allow a start now."""
    key = limits.key[limit]
    rate = limits.rate[limit]
    has_place: NDArray[np.bool_] = (key == 0) | (limits.running[key] < limits.most[limit])
    return has_place & ((rate == 0) | (limits.next_at[rate] <= now_us))


def _count_start(limits: col.Limits, limit: int, now_us: int) -> None:
    limits.running[limits.key[limit]] += 1
    limits.next_at[limits.rate[limit]] = now_us + limits.interval[limit]

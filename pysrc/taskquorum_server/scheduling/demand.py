"""Counts the tasks that an agent of a given description could start now.

The view holds only tasks that have their budget, quotas and resource claims, and that are neither paused nor delayed. This module
also applies the rules that the policy enforces itself: gangs, concurrency limits and rate limits. No Python code runs per task.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from typing import Final, NamedTuple
from weakref import ref

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.agent_description import POOL_LABEL, AgentDescription
from taskquorum_server.scheduling.array_growth import grown
from taskquorum_server.scheduling.fleet import Fleet
from taskquorum_server.scheduling.view import View

RATE_WINDOW_US: Final = 1_000_000
"""A task with a rate limit counts if the limit allows it to start within this time."""
TYPES_MAX: Final = 100
"""Maximum number of task types that are counted separately."""
POOL_AGENTS_MAX: Final = 10_000
DESCRIPTIONS_CACHED_MAX: Final = 64
CLASSES_MATCHED_MAX: Final = 2_000
"""Maximum number of new classes that one query compares with a description, so that scheduling continues in between."""
_AT_ONCE_MAX: Final = (1 << 31) - 1
_UNKNOWN: Final = -1

Mask = NDArray[np.bool_]


class UnfinishedError(Exception):
    """More classes must be compared with the description. The work so far is cached, so repeat the query."""


class Count(NamedTuple):
    """The demand for agents of one description."""

    ready: int
    running: int
    agents: int
    predicted_us: float
    """Total run time of the ready tasks. A task without a prediction counts with `DURATION_US`."""
    task_types: dict[str, int]
    """The number of ready tasks of each type, largest first."""
    unpredicted: dict[str, int]
    """The number of ready tasks of each type in `task_types` that have no prediction."""
    pool_agents: dict[str, int]
    may_grow: bool
    """Whether the count can grow without any change to the state, as it does when a rate limit opens."""

    def with_isolated(self, task_types: list[str]) -> Count:
        """Returns this count plus one ready task for each item of `task_types`. Each of these tasks needs an agent to itself."""
        if not task_types:
            return self
        by_type = Counter(self.task_types)
        by_type.update(task_types)
        return self._replace(
            ready=self.ready + len(task_types),
            agents=self.agents + len(task_types),
            predicted_us=self.predicted_us + len(task_types) * k.DURATION_US,
            task_types=dict(by_type.most_common(TYPES_MAX)),
            unpredicted=dict(Counter(self.unpredicted) + Counter(task_types)),
        )


class DemandCounter:
    """Counts demand in the view, and caches what stays valid until the view is reset. Only the policy thread uses it."""

    def __init__(self, tenant_of: Callable[[bytes], str]) -> None:
        """`tenant_of` returns the tenant of a task id, or "" for an unknown task."""
        self._tenant_of = tenant_of
        self._fleet: Callable[[], Fleet | None] = lambda: None
        self._at_once: dict[object, col.I32] = {}
        """For each recent description, the number of tasks of each class that such an agent could run at once."""
        self._tenant_numbers: dict[str, int] = {}
        self._is_named: Mask = np.zeros(1, np.bool_)

    def count(self, view: View, now_us: int, agent: AgentDescription | None, pool: str = "", is_private: bool = False) -> Count:
        """Returns the demand for `agent`, or for an agent that could run any task if it is None.

        With `pool`, only the tasks on that pool's agents count as running. With `is_private`, the policy's predictions are not
        used, because they are learned from other tenants' tasks too. Raises UnfinishedError if the call must be repeated.
        """
        fleet = view.fleet
        t = view.tasks
        if self._fleet() is not fleet:
            self._fleet = ref(fleet)
            self._at_once = {}
            self._tenant_numbers = {}
            self._is_named = np.zeros(1, np.bool_)
        used = int(view.queue.cell[col.USED])
        state = t.state[:used]
        klass = t.klass[:used]
        matches = (state != col.FREE) & (state != col.DEAD)
        if agent is not None and agent.tenant is not None:
            matches &= t.tenant[:used] == self._tenant_number(view, agent.tenant, matches)
        at_once = np.ones(fleet.class_kind.size, np.int32)
        if agent is not None:
            at_once = self._tasks_at_once(fleet, agent, klass[matches])
            matches &= (at_once > 0)[klass]
        is_assigned = (state == col.PENDING) | (state == col.HELD)
        ready = _startable(view, np.flatnonzero(matches & ~is_assigned), now_us)
        running = np.flatnonzero(matches & is_assigned)
        members = _members(fleet, pool, agent.tenant) if pool and agent is not None else {}
        if pool:
            running = running[np.isin(t.agent[running], list(members))]
        ready_class = klass[ready]
        ready_of = np.bincount(ready_class, minlength=at_once.size)
        total_of = ready_of + np.bincount(klass[running], minlength=at_once.size)
        predicted_us, unpredicted_of = _predict(view, ready, ready_class, is_private)
        by_type = np.bincount(fleet.class_kind, ready_of)[: len(fleet.kind_names)]
        unpredicted = np.bincount(fleet.class_kind, unpredicted_of)
        largest = np.argsort(-by_type, kind="stable")[:TYPES_MAX].tolist()
        held = np.bincount(t.agent[:used][is_assigned], minlength=fleet.agent_count)
        return Count(
            ready=ready.size,
            running=running.size,
            # The tolerance keeps rounding errors from turning three thirds into two agents.
            agents=max(math.ceil((total_of / np.maximum(at_once, 1)).sum() - 1e-6), int(total_of.any())),
            predicted_us=predicted_us + int(unpredicted_of.sum()) * k.DURATION_US,
            task_types={fleet.kind_names[kind]: int(by_type[kind]) for kind in largest},
            unpredicted={fleet.kind_names[kind]: int(unpredicted[kind]) for kind in largest if unpredicted[kind]},
            pool_agents={agent_id: int(held[row]) for row, agent_id in members.items()},
            may_grow=bool(view.shares.limits.rate.any()),
        )

    def _tenant_number(self, view: View, tenant: str, is_live: Mask) -> int:
        """Returns a tenant's number in the view, or −1 if it has no tasks there.

        The feed does not name the tenants, so each number is identified by looking up one of its tasks.
        """
        if tenant not in self._tenant_numbers:
            self._is_named = grown(self._is_named, (view.shares.weight.size,), 0)
            numbers = view.tasks.tenant[: is_live.size]
            rows = np.flatnonzero(is_live & ~self._is_named[numbers])
            sample = np.full(self._is_named.size, -1)
            sample[numbers[rows]] = rows
            for number in np.flatnonzero(sample >= 0).tolist():
                if name := self._tenant_of(view.task_id(sample[number : number + 1])):
                    self._tenant_numbers[name] = number
                    self._is_named[number] = True
        return self._tenant_numbers.get(tenant, -1)

    def _tasks_at_once(self, fleet: Fleet, agent: AgentDescription, classes: col.I64) -> col.I32:
        """Returns how many tasks of each class the agent could run at once. Only the entries for `classes` are valid."""
        size = fleet.class_kind.size
        at_once = grown(self._at_once.pop(agent.key, np.full(1, _UNKNOWN, np.int32)), (size,), _UNKNOWN)[:size]
        if len(self._at_once) >= DESCRIPTIONS_CACHED_MAX:
            del self._at_once[next(iter(self._at_once))]
        self._at_once[agent.key] = at_once
        is_missing = (np.bincount(classes, minlength=size) > 0) & (at_once == _UNKNOWN) & (fleet.classes.form > 0)
        if agent.task_types and is_missing.any():
            kinds = [kind for name in agent.task_types if (kind := fleet.kind_of(name)) is not None]
            is_missing &= np.isin(fleet.class_kind, kinds)
        missing = np.flatnonzero(is_missing)
        for klass in missing[:CLASSES_MATCHED_MAX].tolist():
            spec = fleet.class_spec(klass)
            at_once[klass] = min(agent.at_once(spec.task_type, spec.capabilities, spec.labels, spec.resources), _AT_ONCE_MAX)
        if missing.size > CLASSES_MATCHED_MAX:
            raise UnfinishedError
        return at_once


def _members(fleet: Fleet, pool: str, tenant: str | None) -> dict[int, str]:
    """Returns the id of each live agent of a pool, by row."""
    members: dict[int, str] = {}
    for row in fleet.live_agents().tolist():
        spec = fleet.agent_spec(row)
        if spec is not None and (POOL_LABEL, pool) in spec.labels and tenant in (None, spec.tenant):
            members[row] = spec.agent_id
            if len(members) == POOL_AGENTS_MAX:
                break
    return members


def _startable(view: View, rows: col.I64, now_us: int) -> col.I64:
    """Returns the largest selection of the waiting tasks in `rows` that their gangs and limits allow to start together."""
    t = view.tasks
    limits = view.shares.limits
    gangs = view.queue.gangs
    if gangs.size.size > 1:
        rows = rows[(gangs.waiting >= gangs.size)[t.gang[rows]] | (t.gang[rows] == 0)]
    if limits.key.size > 1:
        rows = _within(rows, t.limit[rows], limits.key, limits.most - limits.running[limits.key])
        open_us = now_us + RATE_WINDOW_US - np.maximum(limits.next_at[limits.rate], now_us)
        rows = _within(rows, t.limit[rows], limits.rate, -(-open_us // np.maximum(limits.interval, 1)))
    return rows


def _within(rows: col.I64, limit: col.I64, keys: col.I64, room: col.I64) -> col.I64:
    """Returns as many of `rows` as their limits allow. `limit` holds each task's index into `keys` and `room`.

    A task may start while fewer than `room` of the selected tasks with its key have started. Key 0 means no limit. Tasks that
    share a key can have different limits, and the most tasks start if those with the least room go first.
    """
    is_limited = keys[limit] > 0
    if not is_limited.any():
        return rows
    free = rows[~is_limited]
    rows = rows[is_limited]
    limit = limit[is_limited]
    span = rows.size + 1
    packed = (keys * span + np.clip(room, 0, rows.size))[limit]
    order = np.argsort(packed)
    key, own_room = np.divmod(packed[order], span)
    is_first = np.r_[True, key[1:] != key[:-1]]
    at = np.arange(1, span)
    place = at - np.maximum.accumulate(np.where(is_first, at, 0)) + 1
    # This computes started[i] = min(started[i - 1] + 1, room[i]) within each key. The offset restarts the minimum at every key.
    offset = key * span
    started = place + np.minimum.accumulate(np.minimum(own_room - place, 0) - offset) + offset
    starts = started > np.where(is_first, 0, np.roll(started, 1))
    return np.concatenate((free, rows[order[starts]]))


def _predict(view: View, rows: col.I64, klass: col.I64, is_private: bool) -> tuple[float, col.I64]:
    """Returns the total run time of tasks in µs, as in `duration_of`, and the number of tasks per class without a prediction."""
    t = view.tasks
    shares = view.shares
    classes = view.fleet.class_kind.size
    expected = t.expected[rows]
    total_us = float(np.maximum(expected, 0).sum(dtype=np.float64))
    is_open = expected <= 0
    rows = rows[is_open]
    klass = klass[is_open]
    unpredicted = np.bincount(klass, minlength=classes)
    is_learned = ~view.predictor.without_samples(np.arange(classes)) & (unpredicted > 0)
    if is_private or not is_learned.any():
        return total_us, unpredicted
    durations = np.where(is_learned, shares.median[:classes], 0.0)[klass]
    if shares.times.slope.any():
        size = t.size[rows]
        usual = shares.times.size[klass]
        by_size = np.clip(shares.times.slope[klass] * (size - usual), -k.SIZE_REACH, k.SIZE_REACH)
        durations *= np.exp(np.where((size > 0) & (usual > 0), by_size, 0))
    return total_us + float(durations.sum()), np.where(is_learned, 0, unpredicted)

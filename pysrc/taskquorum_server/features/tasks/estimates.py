"""Estimates which agents could run a graph's tasks, how long the tasks take and when the graph finishes.

Estimates use only the replicated state (the agents and the newest completed attempts), so every node can compute them and they
survive a leader change. Agents come and go, so an estimate produces only warnings, never errors.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from itertools import chain, islice
from statistics import median_low
from typing import Any, Final, Literal, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from taskquorum.common.protocol import LIST_LIMIT_MAX
from taskquorum_server.features.tasks.graphs import Fault, Graph, label
from taskquorum_server.features.tasks.known_types import TaskTypes
from taskquorum_server.features.tasks.schema import Requirements, TaskSubmit
from taskquorum_server.features.tasks.specs import requirements
from taskquorum_server.http import reads
from taskquorum_server.node.units import wall_us
from taskquorum_server.process.turns import paced
from taskquorum_server.scheduling.constants import DURATION_US, SAMPLES_MIN, TRANSFER_US_MAX

FRESH_S: Final = 1.0
"""How long the agent counts and run times for a task type are cached, so that many similar submits need only one query. A change
to an agent can expire them sooner.
"""
CHECK_COST_DIVISOR: Final = 50
"""Checking whether any agent can run a submitted task may use at most 1/N of the node's time, where N is this value. The same
limit applies to refreshing cached estimates after agents change.
"""
KINDS_CACHED_MAX: Final = 4_096
CACHED_KIND_BYTES_MAX: Final = 2_048
"""Estimates are not cached for tasks whose encoded requirements are longer than this, so that the cache stays small."""
LONG_QUERY_BYTES: Final = 16_384
WARNINGS_MAX: Final = 100
TENANTS_CACHED_MAX: Final = 16
ASSUMED_MS: Final = DURATION_US // 1000
"""The duration assumed for a task with no history. The placement policy uses the same value."""

Read = Callable[[str, bytes], tuple[int, bytes]]
"""The signature of `_native.Node.outlook`."""
Agents = Callable[[bytes], tuple[int, bytes, str | None, int | None]]
"""The signature of `_native.Node.agents`."""
Source = Literal["submit", "history", "assumed"]


class _CachedKind(NamedTuple):
    """A cached estimate for tasks with one type and set of requirements, with the time at which it was read."""

    at: float
    change: int
    """The value of the agent change counter when the data was read."""
    kind: _Kind


class _Kind(msgspec.Struct, gc=False):
    """Agent counts and history for tasks with one type and set of requirements.

    The last four fields depend only on the task type, so a query result fills them in only for the first entry of each type.
    """

    agents: int
    at_once: int
    runs: Sequence[tuple[int, int]] = ()
    transfer_us: int = 0
    cost: dict[str, int] = {}
    mean_cost: dict[str, int] = {}


class _Agent(msgspec.Struct):
    task_types: list[str] = []


_decode: Final = msgspec.json.Decoder(list[_Kind]).decode
_decode_agents: Final = msgspec.json.Decoder(list[_Agent]).decode
_NO_NEEDS: Final = Requirements()


class Forecast(NamedTuple):
    """The forecast for one task."""

    agents: int
    """Number of live agents that could run the task."""
    at_once: int
    """Number of such tasks that those agents could run at the same time."""
    expected_ms: int
    source: Source
    """Where the duration comes from: the submit, completed attempts, or the default."""
    transfer_ms: int = 0
    """Expected time from assignment to start, based on recent transfers of such tasks and their inputs to agents."""
    mean_cost: Mapping[str, int] = {}
    """The mean of what recent tasks of the type have spent, including their steps."""


def expected_ms(task: TaskSubmit, runs: Sequence[tuple[int, int]], size: int = 0) -> tuple[int, Source]:
    """Returns a task's expected duration and the source of that estimate.

    Uses the duration in the submit if there is one. Otherwise it uses the median of `runs`, which holds the (duration in µs, size
    hint) of completed attempts, scaled by size if all runs have a size hint. `size` overrides the task's own hint.
    """
    return _History.of(runs).expected_ms(task, size or task.size_hint)


class _History(NamedTuple):
    """The median run times of one task type's completed attempts. A field is None if there is too little data."""

    run_us: int | None
    us_per_size: float | None

    @classmethod
    def of(cls, runs: Sequence[tuple[int, int]]) -> _History:
        if len(runs) < SAMPLES_MIN:
            return _NO_HISTORY
        has_sizes = all(size for _, size in runs)
        return cls(median_low(us for us, _ in runs), median_low(us / size for us, size in runs) if has_sizes else None)

    def expected_ms(self, task: TaskSubmit, size: int) -> tuple[int, Source]:
        if task.expected_ms:
            return task.expected_ms, "submit"
        if self.run_us is None:
            return ASSUMED_MS, "assumed"
        if size and self.us_per_size is not None:
            return max(1, round(self.us_per_size * size / 1000)), "history"
        return max(1, self.run_us // 1000), "history"


_NO_HISTORY: Final = _History(None, None)


class Estimates:
    """Computes estimates for any tenant's graphs, counting only the tenant's own agents and agents that work for all tenants."""

    def __init__(
        self,
        read: Read,
        clock: Callable[[], float] = time.monotonic,
        agents: Agents | None = None,
        watch: Callable[[Callable[..., None]], object] = lambda changed: None,
    ) -> None:
        """`watch` is called once, before the first query, with a function to call when an agent registers, leaves, is lost or
        returns."""
        self._read = read
        self._agents = agents
        self._watch = watch
        self._watched = False
        self._task_types: dict[str, tuple[float, TaskTypes]] = {}
        """The task types that agents accept, cached per tenant together with the cache entry's expiry time."""
        self._clock = clock
        self._cache: dict[tuple[str, bytes], _CachedKind] = {}
        self._has_agent: dict[tuple[str, bytes | str], tuple[int, bool]] = {}
        """Caches whether any agent can run tasks with a given tenant, type and requirements. Each value also holds
        `_agent_changes` at the time of the check, so that outdated entries can be detected.
        """
        self._agent_changes = 0
        self._next_check_at = 0.0
        self._stale_allowed_until = 0.0

    def _on_agent_change(self, *_: object) -> None:
        self._agent_changes += 1
        self._task_types = {}

    def forecasts(self, tenant: str, tasks: Sequence[TaskSubmit]) -> list[Forecast]:
        """Returns one forecast per task, in order."""
        histories: dict[str, _History] = {}
        found = []
        for task, kind in paced(zip(tasks, self._kinds(tenant, tasks), strict=True)):
            history = histories.get(task.task_type) or histories.setdefault(task.task_type, _History.of(kind.runs))
            transfer_ms = min(kind.transfer_us, TRANSFER_US_MAX) // 1000
            found.append(
                Forecast(kind.agents, kind.at_once, *history.expected_ms(task, task.size_hint), transfer_ms, kind.mean_cost)
            )
        return found

    def without_agent(self, tenant: str, tasks: Sequence[TaskSubmit]) -> list[int]:
        """Returns the positions of the tasks that no live agent can run.

        Results are cached by task type and requirements. New checks are rate-limited by CHECK_COST_DIVISOR, so a task may be
        missed when many different requirements are submitted or agents change often.
        """
        keys = [(tenant, task.task_type if task.requirements is UNSET else _digest(task)) for task in paced(tasks)]
        unknown = (self._agent_changes - 1, True)
        unchecked = {
            key: task
            for key, task in zip(keys, tasks, strict=True)
            if self._has_agent.get(key, unknown)[0] != self._agent_changes
        }
        if unchecked and (now := self._clock()) >= self._next_check_at:
            if len(self._has_agent) + len(unchecked) > KINDS_CACHED_MAX:
                self._has_agent = {}
            change = self._agent_changes
            for key, kind in zip(unchecked, self._kinds(tenant, list(unchecked.values()), exact=True), strict=True):
                self._has_agent[key] = (change, kind.agents > 0)
            self._next_check_at = now + CHECK_COST_DIVISOR * (self._clock() - now)
        return [at for at, key in enumerate(keys) if self._has_agent.get(key, unknown) == (self._agent_changes, False)]

    def task_types(self, tenant: str) -> TaskTypes:
        """Returns the task types of the first LIST_LIMIT_MAX live agents that may work for the tenant."""
        now = self._clock()
        fresh_until, types = self._task_types.get(tenant, (now, TaskTypes()))
        if self._agents is not None and fresh_until <= now:
            _, items, _, _ = self._agents(msgspec.json.encode({"status": "up", "types_for": tenant, "limit": LIST_LIMIT_MAX}))
            named = [agent.task_types for agent in _decode_agents(items)]
            types = TaskTypes(chain.from_iterable(named) if all(named) else ())
            if len(self._task_types) >= TENANTS_CACHED_MAX:
                self._task_types = {}
            self._task_types[tenant] = (now + FRESH_S, types)
        return types

    def ends_ms(self, tenant: str, graph: Graph) -> list[int]:
        """Returns the earliest finish time of each task in a graph, in milliseconds from now.

        An unknown duration counts as 0, so that a guess never causes a deadline to be reported as missed.
        """
        known = [
            forecast._replace(expected_ms=0) if forecast.source == "assumed" else forecast
            for forecast in paced(self.forecasts(tenant, graph.tasks))
        ]
        return plan(graph, known, datetime.now(UTC)).ends_ms

    def runs(self, tenant: str, task: TaskSubmit) -> tuple[int, Sequence[tuple[int, int]]]:
        """Returns how many such tasks could run at once, and the (duration in µs, size hint) of completed attempts."""
        [kind] = self._kinds(tenant, [task])
        return kind.at_once, kind.runs

    def costs(self, tenant: str, tasks: Sequence[TaskSubmit]) -> list[dict[str, int]]:
        """Returns the expected cost of each task, as a map from unit (such as tokens or money) to amount.

        The amount is the 90th percentile of what tasks of the same type have cost.
        """
        return [kind.cost for kind in self._kinds(tenant, tasks)]

    def _kinds(self, tenant: str, tasks: Sequence[TaskSubmit], exact: bool = False) -> list[_Kind]:
        now = self._clock()
        plain: dict[str, bytes] = {}
        keys = [
            plain.get(task.task_type) or plain.setdefault(task.task_type, _encoded(task))
            if task.requirements is UNSET
            else _encoded(task)
            for task in paced(tasks)
        ]
        known: dict[bytes, _Kind] = {}
        stale: dict[bytes, str] = {}
        for key, task in paced(dict(zip(keys, tasks, strict=True)).items()):
            cached = self._cache.get((tenant, key))
            if cached is not None and self._is_fresh(cached, now, exact):
                known[key] = cached.kind
            else:
                stale[key] = task.task_type
        if stale:
            known |= self._query(tenant, stale, now)
        return [known[key] for key in keys]

    def _query(self, tenant: str, task_types: dict[bytes, str], now: float) -> dict[bytes, _Kind]:
        """Reads agent counts and history from the node and caches them.

        The keys of `task_types` are encoded (task type, requirements) pairs, and the values are their task types.
        """
        if not self._watched:
            self._watched = True
            self._watch(self._on_agent_change)
        change = self._agent_changes
        kinds = b"[%b]" % b",".join(task_types)
        is_long = len(kinds) > LONG_QUERY_BYTES
        _, answer = reads.in_turns(lambda: self._read(tenant, kinds)) if is_long else self._read(tenant, kinds)
        found = dict(zip(task_types, _decode(answer), strict=True))
        firsts: dict[str, _Kind] = {}
        for kind, task_type in paced(zip(found.values(), task_types.values(), strict=True)):
            first = firsts.setdefault(task_type, kind)
            kind.runs = first.runs
            kind.transfer_us = first.transfer_us
            kind.cost = first.cost
            kind.mean_cost = first.mean_cost
        kept = [key for key in islice(found, KINDS_CACHED_MAX) if len(key) <= CACHED_KIND_BYTES_MAX]
        if len(self._cache) + len(kept) > KINDS_CACHED_MAX:
            self._cache = {}
        self._cache.update({(tenant, key): _CachedKind(now, change, found[key]) for key in kept})
        self._stale_allowed_until = now + CHECK_COST_DIVISOR * (self._clock() - now)
        return found

    def _is_fresh(self, cached: _CachedKind, now: float, exact: bool) -> bool:
        """Returns whether a cache entry is still valid. An entry that found no agent expires as soon as any agent changes."""
        if cached.at < now - FRESH_S:
            return False
        return cached.change == self._agent_changes or (not exact and cached.kind.agents > 0 and now < self._stale_allowed_until)


def _encoded(task: TaskSubmit) -> bytes:
    needs = _NO_NEEDS if task.requirements is UNSET else task.requirements
    return msgspec.json.encode((task.task_type, requirements(needs)))


def _digest(task: TaskSubmit) -> bytes:
    return hashlib.blake2b(_encoded(task), digest_size=16).digest()


class Plan(NamedTuple):
    """The schedule that a graph's tasks would have on an otherwise idle cluster."""

    ends_ms: list[int]
    """The earliest finish time of each task, in milliseconds from now, assuming that every ready task gets an agent."""
    critical_path: list[int]
    """The positions of the tasks on the dependency chain that finishes last."""
    work_ms: int
    slots: int
    """Number of the graph's tasks that could run at the same time. 0 if no agent can run any of them."""

    @property
    def critical_ms(self) -> int:
        return self.ends_ms[self.critical_path[-1]] if self.critical_path else 0

    @property
    def makespan_ms(self) -> int | None:
        """A lower bound for the graph's total time: max(critical path, work / slots). None if there are no slots."""
        if not self.ends_ms:
            return 0
        return max(self.critical_ms, -(-self.work_ms // self.slots)) if self.slots else None


def plan(graph: Graph, forecasts: Sequence[Forecast], now: datetime) -> Plan:
    """Estimates when each task of a validated graph would finish on an idle cluster, and finds the critical path."""
    if not graph.tasks:
        return Plan([], [], 0, 0)
    ends = [0] * len(graph.tasks)
    before = [-1] * len(graph.tasks)
    for position in paced(graph.order):
        starts = 0
        not_before = graph.tasks[position].not_before
        if not_before is not UNSET:
            starts = max(0, _ms(not_before, now))
        for item in graph.internal[position]:
            if ends[item] > starts:
                starts = ends[item]
                before[position] = item
        ends[position] = starts + forecasts[position].transfer_ms + forecasts[position].expected_ms
    path = [max(graph.order, key=ends.__getitem__)]
    while before[path[-1]] >= 0:
        path.append(before[path[-1]])
    work = sum(forecast.expected_ms for forecast in forecasts)
    return Plan(ends, path[::-1], work, max(forecast.at_once for forecast in forecasts))


def warnings(
    graph: Graph,
    forecasts: Sequence[Forecast],
    planned: Plan,
    now: datetime,
    deadline: datetime | UnsetType,
    task_types: TaskTypes,
) -> list[Fault]:
    """Returns up to WARNINGS_MAX warnings about tasks without a suitable agent and deadlines that would be missed.

    `deadline` is the whole graph's deadline, and `task_types` are the types that live agents accept.
    """
    found: list[Fault] = []
    for position, (task, forecast) in paced(enumerate(zip(graph.tasks, forecasts, strict=True))):
        if len(found) >= WARNINGS_MAX:
            break
        if not forecast.agents:
            found.append(no_agent(task, graph.pointer(position), task_types))
        if task.deadline is not UNSET and _ms(task.deadline, now) < planned.ends_ms[position]:
            detail = (
                f"the task {label(graph.tasks, position)} would miss its deadline: it cannot finish until "
                f"{planned.ends_ms[position]} ms from now. Set a later deadline"
            )
            found.append(Fault("deadline_missed", f"{graph.pointer(position)}/deadline", detail))
    whole = planned.makespan_ms or planned.critical_ms
    if deadline is not UNSET and _ms(deadline, now) < whole:
        found.append(
            Fault(
                "deadline_missed",
                f"{graph.base}/deadline",
                f"the graph would miss its deadline: it cannot finish until {whole} ms from now. Set a later deadline or "
                "add agents",
            )
        )
    return found[:WARNINGS_MAX]


def no_agent(task: TaskSubmit, where: str, task_types: TaskTypes) -> Fault:
    """Returns the warning for a task that no live agent can run. `where` is the task's JSON pointer."""
    if not task_types.names or task.task_type in task_types.names:
        detail = (
            f"no running agent can run {task.name or 'this task'} ({task.task_type}). Start an agent that handles this "
            "type and meets its requirements"
        )
        return Fault("no_agent", f"{where}/requirements", detail)
    hint = task_types.hint(task.task_type)
    return Fault("no_agent", f"{where}/task_type", f"no running agent handles tasks of type {task.task_type!r}: {hint}")


def _ms(moment: datetime, now: datetime) -> int:
    """Returns the number of milliseconds from `now` to `moment`."""
    return (wall_us(moment) - wall_us(now)) // 1000


def _expected_cost(graph: Graph, forecasts: Sequence[Forecast]) -> dict[str, int]:
    """Returns the graph's cost by unit. Each task counts with its estimate, or with its type's mean cost if that is higher."""
    total = dict(graph.cost)
    for task, forecast in paced(zip(graph.tasks, forecasts, strict=True)):
        for unit, mean in forecast.mean_cost.items():
            if (excess := mean - task.cost_estimate.get(unit, 0)) > 0:
                total[unit] = total.get(unit, 0) + excess
    return total


def to_json(graph: Graph, forecasts: Sequence[Forecast], planned: Plan) -> dict[str, Any]:
    """Returns the plan in the form of the `?dry_run=true` response."""
    names = [label(graph.tasks, position) for position in paced(range(len(graph.tasks)))]
    tasks = [
        {
            "name": names[position],
            "task_type": task.task_type,
            "dependencies": [names[item] for item in graph.internal[position]] + graph.external[position],
            "agents": forecast.agents,
            "expected_ms": forecast.expected_ms,
            "source": forecast.source,
            "transfer_ms": forecast.transfer_ms,
            "ends_ms": planned.ends_ms[position],
        }
        for position, (task, forecast) in paced(enumerate(zip(graph.tasks, forecasts, strict=True)))
    ]
    return {
        "tasks": tasks,
        "critical_path": [names[position] for position in planned.critical_path],
        "critical_path_ms": planned.critical_ms,
        "work_ms": planned.work_ms,
        "slots": planned.slots,
        "makespan_ms": planned.makespan_ms,
        "cost": _expected_cost(graph, forecasts),
        "width": graph.width,
        "depth": graph.depth,
    }

"""Estimates for a graph: which agents could run its tasks, how long they take, and when the last one ends.

They are computed from the replicated state (agents, and the newest completed attempts), so every node can answer, and a new
leader has the same data. What is only likely is a warning, never a fault: agents come and go.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Sequence
from datetime import UTC, datetime
from difflib import get_close_matches
from statistics import median_low
from typing import Any, Final, Literal, NamedTuple

import msgspec
from msgspec import UNSET, UnsetType

from taskquorum.common.protocol import LIST_LIMIT_MAX, TENANT_LABEL
from taskquorum_server.features.tasks.graphs import Fault, Graph, label
from taskquorum_server.features.tasks.schema import Requirements, TaskSubmit
from taskquorum_server.features.tasks.specs import requirements
from taskquorum_server.node.units import wall_us
from taskquorum_server.scheduling.constants import DURATION_US, SAMPLES_MIN, TRANSFER_US_MAX

FRESH_S: Final = 1.0
"""How long an answer about a kind of task is reused, unless an agent changes: many graphs of one kind cost one query of the
agents."""
CHECK_COST_DIVISOR: Final = 50
"""Queries of the agents for single submits take at most one part in so many of the time. So do those that are only due because
agents come and go."""
KINDS_CACHED_MAX: Final = 4_096
WARNINGS_MAX: Final = 100
TYPES_SHOWN_MAX: Final = 8
ASSUMED_MS: Final = DURATION_US // 1000
"""Assumed duration of a task of which nothing is known, the same as in the policy."""

Read = Callable[[str, bytes], tuple[int, bytes]]
"""`_native.Node.outlook`"""
Agents = Callable[[bytes], tuple[int, bytes, str | None, int | None]]
"""`_native.Node.agents`"""
Source = Literal["submit", "history", "assumed"]


class _CachedKind(NamedTuple):
    """A cached answer of the node about a kind of task."""

    at: float
    change: int
    """The newest change of an agent that it knew of."""
    kind: _Kind


class _Kind(msgspec.Struct):
    """The node's answer about tasks of one type and need."""

    agents: int
    at_once: int
    runs: list[tuple[int, int]]
    transfer_us: int = 0
    cost: dict[str, int] = {}


class _Agent(msgspec.Struct):
    task_types: list[str] = []
    labels: dict[str, str] = {}


_decode: Final = msgspec.json.Decoder(list[_Kind]).decode
_decode_agents: Final = msgspec.json.Decoder(list[_Agent]).decode
_NO_NEEDS: Final = Requirements()


class Forecast(NamedTuple):
    """Of one task."""

    agents: int
    """Agents that are up and could do it."""
    at_once: int
    """Tasks like it that they could do together."""
    expected_ms: int
    source: Source
    """Where the duration comes from: the submit, completed attempts, or the default."""
    transfer_ms: int = 0
    """From its assignment to its start: the recent transfer time of the task and its inputs to the agent."""


def expected_ms(task: TaskSubmit, runs: Sequence[tuple[int, int]], size: int = 0) -> tuple[int, Source]:
    """Duration of an attempt: as given in the submit, else the median of `runs` ((µs, size hint) of completed ones), in
    proportion to size where all have one. `size` replaces the task's own hint."""
    if task.expected_ms:
        return task.expected_ms, "submit"
    if len(runs) < SAMPLES_MIN:
        return ASSUMED_MS, "assumed"
    size = size or task.size_hint
    if size and all(known for _, known in runs):
        return max(1, round(median_low(us / known for us, known in runs) * size / 1000)), "history"
    return max(1, median_low(us for us, _ in runs) // 1000), "history"


class Estimates:
    """Answers for graphs of any tenant; belongs to the event loop's thread."""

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
        self._agent_types: tuple[float, list[_Agent]] = (0.0, [])
        self._clock = clock
        self._cache: dict[tuple[str, bytes], _CachedKind] = {}
        self._has_agent: dict[tuple[str, bytes | str], tuple[int, bool]] = {}
        """By kind, the newest change of an agent that is counted in, and whether an agent could do such a task."""
        self._agent_changes = 0
        self._next_check_at = 0.0
        self._stale_allowed_until = 0.0

    def _on_agent_change(self, *_: object) -> None:
        self._agent_changes += 1
        self._agent_types = (0.0, [])

    def forecasts(self, tenant: str, tasks: Sequence[TaskSubmit]) -> list[Forecast]:
        """One a task, in order."""
        kinds = self._kinds(tenant, tasks)
        return [
            Forecast(kind.agents, kind.at_once, *expected_ms(task, kind.runs), min(kind.transfer_us, TRANSFER_US_MAX) // 1000)
            for task, kind in zip(tasks, kinds, strict=True)
        ]

    def without_agent(self, tenant: str, tasks: Sequence[TaskSubmit]) -> list[int]:
        """Positions of tasks that no live agent can run. Cheap for kinds that were checked before; kinds submitted faster than
        checks are allowed (CHECK_COST_DIVISOR), or while agents come and go, are not reported."""
        keys = [(tenant, task.task_type if task.requirements is UNSET else _encoded(task)) for task in tasks]
        unknown = (self._agent_changes - 1, True)
        unchecked = {
            key: task
            for key, task in zip(keys, tasks, strict=True)
            if self._has_agent.get(key, unknown)[0] != self._agent_changes
        }
        if unchecked and (now := self._clock()) >= self._next_check_at:
            if len(self._has_agent) + len(unchecked) > KINDS_CACHED_MAX:
                self._has_agent = {}
            for key, kind in zip(unchecked, self._kinds(tenant, list(unchecked.values()), exact=True), strict=True):
                self._has_agent[key] = (self._agent_changes, kind.agents > 0)
            self._next_check_at = now + CHECK_COST_DIVISOR * (self._clock() - now)
        return [at for at, key in enumerate(keys) if self._has_agent.get(key, unknown) == (self._agent_changes, False)]

    def task_types(self, tenant: str) -> frozenset[str]:
        """Task types that agents which are up have named, at most LIST_LIMIT_MAX agents; none when one of them takes all."""
        now = self._clock()
        if self._agents is not None and self._agent_types[0] <= now:
            _, items, _, _ = self._agents(b'{"status":"up","limit":%d}' % LIST_LIMIT_MAX)
            self._agent_types = (now + FRESH_S, _decode_agents(items))
        named = [set(agent.task_types) for agent in self._agent_types[1] if agent.labels.get(TENANT_LABEL, tenant) == tenant]
        return frozenset().union(*named) if all(named) else frozenset()

    def ends_ms(self, tenant: str, graph: Graph) -> list[int]:
        """Earliest end of each task of a graph, in ms from now. An unknown duration counts as 0, so that no deadline is
        reported as missed by a guess."""
        known = [
            forecast._replace(expected_ms=0) if forecast.source == "assumed" else forecast
            for forecast in self.forecasts(tenant, graph.tasks)
        ]
        return plan(graph, known, datetime.now(UTC)).ends_ms

    def runs(self, tenant: str, task: TaskSubmit) -> tuple[int, Sequence[tuple[int, int]]]:
        """(tasks like it that could run together, (µs, size hint) of attempts that completed)"""
        [kind] = self._kinds(tenant, [task])
        return kind.at_once, kind.runs

    def costs(self, tenant: str, tasks: Sequence[TaskSubmit]) -> list[dict[str, int]]:
        """What nine of ten tasks of each one's type cost at most, by unit."""
        return [kind.cost for kind in self._kinds(tenant, tasks)]

    def _kinds(self, tenant: str, tasks: Sequence[TaskSubmit], exact: bool = False) -> list[_Kind]:
        now = self._clock()
        keys = [(tenant, _encoded(task)) for task in tasks]
        stale = [key for key in dict.fromkeys(keys) if not self._is_fresh(self._cache.get(key), now, exact)]
        if stale:
            if not self._watched:
                self._watched = True
                self._watch(self._on_agent_change)
            _, answer = self._read(tenant, b"[" + b",".join(kind for _, kind in stale) + b"]")
            if len(self._cache) + len(stale) > KINDS_CACHED_MAX:
                self._cache = {key: self._cache[key] for key in keys if key in self._cache}
            self._cache.update(
                (key, _CachedKind(now, self._agent_changes, kind)) for key, kind in zip(stale, _decode(answer), strict=True)
            )
            self._stale_allowed_until = now + CHECK_COST_DIVISOR * (self._clock() - now)
        return [self._cache[key].kind for key in keys]

    def _is_fresh(self, cached: _CachedKind | None, now: float, exact: bool) -> bool:
        """Whether a cached answer is still valid. That there is no agent is valid only until one changes."""
        if cached is None or cached.at < now - FRESH_S:
            return False
        return cached.change == self._agent_changes or (not exact and cached.kind.agents > 0 and now < self._stale_allowed_until)


def _encoded(task: TaskSubmit) -> bytes:
    needs = _NO_NEEDS if task.requirements is UNSET else task.requirements
    return msgspec.json.encode((task.task_type, requirements(needs)))


class Plan(NamedTuple):
    """When a graph's tasks would end if nothing else ran."""

    ends_ms: list[int]
    """Earliest, from now, by position: with an agent for everything that is ready."""
    critical_path: list[int]
    """Positions of the chain that ends last."""
    work_ms: int
    slots: int
    """Tasks of the graph that could run together; 0 when there is no agent for any."""

    @property
    def critical_ms(self) -> int:
        return self.ends_ms[self.critical_path[-1]]

    @property
    def makespan_ms(self) -> int | None:
        """max(critical path, work / slots): a lower bound for any order; None without a slot."""
        return max(self.critical_ms, -(-self.work_ms // self.slots)) if self.slots else None


def plan(graph: Graph, forecasts: Sequence[Forecast], now: datetime) -> Plan:
    """The plan of an admitted graph."""
    ends = [0] * len(graph.tasks)
    before = [-1] * len(graph.tasks)
    for position in graph.order:
        starts, not_before = 0, graph.tasks[position].not_before
        if not_before is not UNSET:
            starts = max(0, _ms(not_before, now))
        for item in graph.internal[position]:
            if ends[item] > starts:
                starts, before[position] = ends[item], item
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
    deadline: datetime | UnsetType = UNSET,
    task_types: Collection[str] = (),
) -> list[Fault]:
    """Tasks without an agent and deadlines that would be missed, at most WARNINGS_MAX. `deadline` is the whole graph's,
    `task_types` those that agents take."""
    found: list[Fault] = []
    for position, (task, forecast) in enumerate(zip(graph.tasks, forecasts, strict=True)):
        where = graph.pointer(position)
        if not forecast.agents:
            found.append(no_agent(task, where, task_types))
        if task.deadline is not UNSET and _ms(task.deadline, now) < planned.ends_ms[position]:
            detail = f"{label(graph.tasks, position)} would end {planned.ends_ms[position]} ms from now at the earliest"
            found.append(Fault("deadline_missed", f"{where}/deadline", detail))
    whole = planned.makespan_ms or planned.critical_ms
    if deadline is not UNSET and _ms(deadline, now) < whole:
        found.append(
            Fault("deadline_missed", f"{graph.base}/deadline", f"the graph would end {whole} ms from now at the earliest")
        )
    return found[:WARNINGS_MAX]


def no_agent(task: TaskSubmit, where: str, task_types: Collection[str]) -> Fault:
    """The warning for a task at the JSON pointer `where` that no agent can do now. `task_types` are those that agents take."""
    if not task_types or task.task_type in task_types:
        detail = f"no agent that is up can do {task.name or 'it'} ({task.task_type})"
        return Fault("no_agent", f"{where}/requirements", detail)
    near = get_close_matches(task.task_type, task_types, 1)
    hint = f"did you mean {near[0]!r}?" if near else f"they take {', '.join(sorted(task_types)[:TYPES_SHOWN_MAX])}"
    return Fault("no_agent", f"{where}/task_type", f"no agent that is up takes tasks of type {task.task_type!r}: {hint}")


def _ms(moment: datetime, now: datetime) -> int:
    """Milliseconds from now to then."""
    return (wall_us(moment) - wall_us(now)) // 1000


def to_json(graph: Graph, forecasts: Sequence[Forecast], planned: Plan) -> dict[str, Any]:
    """The plan as `?dry_run=true` answers it."""
    names = [label(graph.tasks, position) for position in range(len(graph.tasks))]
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
        for position, (task, forecast) in enumerate(zip(graph.tasks, forecasts, strict=True))
    ]
    return {
        "tasks": tasks,
        "critical_path": [names[position] for position in planned.critical_path],
        "critical_path_ms": planned.critical_ms,
        "work_ms": planned.work_ms,
        "slots": planned.slots,
        "makespan_ms": planned.makespan_ms,
        "cost": graph.cost,
        "width": graph.width,
        "depth": graph.depth,
    }

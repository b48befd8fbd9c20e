"""What a client submits (`Task`, `Dag`) and what it gets back (`TaskState`, `Submitted`).

A spec is written to the wire with the fields that were set and no others, so that the server's
defaults hold and a field of a later release does no harm while it is not used.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from datetime import UTC, datetime
from operator import attrgetter
from typing import Any, Final, TypeVar, overload

from taskquorum.common.protocol import END_STATUSES

T = TypeVar("T")

_OF_TASK: Final = re.compile(r"(?:/\d+)?(?:/tasks/(\d+))?/(?:task_type|requirements)")
"""Where a submit (or one of an array) says what a task needs: group 1 is the task's position in a graph."""


def rfc3339(moment: datetime | str) -> str:
    """A time as the API writes it. A naive datetime is refused with ValueError: it names no instant."""
    if isinstance(moment, str):
        return moment
    if moment.tzinfo is None:
        raise ValueError("a time needs its zone, for example datetime.now(UTC)")
    return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


@dataclass(slots=True)
class Task:
    """One task to submit; only `task_type` is required.

    `capabilities` maps a dimension to a least level 0..1 (or `{"min", "weight"}`), `resources` a
    name to an amount (`slots` defaults to 1), `agent_labels` are labels that the agent must carry;
    a value `T4|A10` asks for one of the two.
    Times are milliseconds where the name says so; 0 means no limit.
    """

    task_type: str
    data: Any = None
    """JSON, or a dataclass, a Pydantic model or a msgspec struct (docs/types.md)."""
    capabilities: Mapping[str, float | Mapping[str, float]] = field(default_factory=dict)
    name: str | None = None
    """Local name in a DAG."""
    id: str | None = None
    """A UUID of the caller's; made by `submit` when absent, so that a repeat is the same task."""
    priority: int = 0
    """-10..10, higher first."""
    resources: Mapping[str, int] = field(default_factory=dict)
    agent_labels: Mapping[str, str] = field(default_factory=dict)
    dependencies: Sequence[str] = ()
    """Names in the same DAG, or ids of existing tasks."""
    on_dependency_failure: str | None = None
    """`fail` (default), `skip` or `run`."""
    optional: bool = False
    not_before: datetime | str | None = None
    deadline: datetime | str | None = None
    queue_ms: int = 0
    run_ms: int = 0
    total_ms: int = 0
    retry: Mapping[str, Any] = field(default_factory=dict)
    """`max_attempts`, `backoff_ms`, `factor`, `max_backoff_ms`, `non_retryable`."""
    idempotent: bool = False
    preemptible: bool = False
    size_hint: int = 0
    expected_ms: int = 0
    """How long an attempt takes, where that is known; 0 leaves it to what the cluster has seen."""
    consumes: Sequence[str] = ()
    """Artefacts that it needs: in a DAG it waits for the task that produces them."""
    produces: Sequence[str] = ()
    budget: str | None = None
    """What it costs is spent from there, and reserved before it starts."""
    cost_estimate: Mapping[str, int] = field(default_factory=dict)
    """Most that an attempt should cost, by unit: `{"tokens": 2000}`. Without it, what tasks of its type have cost."""
    quotas: Sequence[str] = ()
    """Providers' quotas, the first with room is used: see `Context.quota`."""
    concurrency: Mapping[str, Any] = field(default_factory=dict)
    """`key` and `max`: starts only while fewer than `max` run with that key."""
    rate_limit: Mapping[str, Any] = field(default_factory=dict)
    """`key` and `per_minute`: starts with that key are spread evenly."""
    gang: Mapping[str, Any] = field(default_factory=dict)
    """`id` and `size`: starts together with the others of that id, or not at all."""
    reads: Sequence[str] = ()
    """Resources that it needs unchanged while it runs: names, or patterns with `*` (`doc:*`)."""
    writes: Sequence[str] = ()
    """Resources that no other task may read or write meanwhile; `state/<key>` names a key."""
    conflict_policy: str | Mapping[str, str] | None = None
    """What to do where it clashes with others: a rule's name, or `{"prefer", "loser"}` (docs/conflicts.md)."""
    negotiate: Mapping[str, Any] = field(default_factory=dict)
    """`about` (`deadline`, `capability` or `writes`), `round_ms`, `otherwise`: agents bid for it before it is assigned."""
    tenant: str | None = None
    labels: Mapping[str, str] = field(default_factory=dict)
    extra: Mapping[str, Any] = field(default_factory=dict)
    """Further fields of the API, sent as they are."""

    def to_wire(self) -> dict[str, Any]:
        """The object that `POST /tasks/distributed` takes."""
        wire: dict[str, Any] = {"task_type": self.task_type}
        if self.data is not None:
            wire["task_data"] = self.data
        if self.id:
            wire["id"] = self.id
        if _options(self) != _NO_OPTIONS:
            wire.update(self._options())
        return wire

    def _options(self) -> dict[str, Any]:
        """What was set besides type, data and id."""
        requirements = {
            "capabilities": dict(self.capabilities),
            "resources": dict(self.resources),
            "labels": dict(self.agent_labels),
        }
        timeouts = {"queue_ms": self.queue_ms, "run_ms": self.run_ms, "total_ms": self.total_ms}
        optional: dict[str, Any] = {
            "name": self.name,
            "priority": self.priority,
            "requirements": {key: value for key, value in requirements.items() if value},
            "dependencies": list(self.dependencies),
            "on_dependency_failure": self.on_dependency_failure,
            "optional": self.optional,
            "not_before": None if self.not_before is None else rfc3339(self.not_before),
            "deadline": None if self.deadline is None else rfc3339(self.deadline),
            "timeouts": {key: value for key, value in timeouts.items() if value},
            "retry": dict(self.retry),
            "idempotent": self.idempotent,
            "preemptible": self.preemptible,
            "size_hint": self.size_hint,
            "expected_ms": self.expected_ms,
            "consumes": list(self.consumes),
            "produces": list(self.produces),
            "budget": self.budget,
            "cost_estimate": dict(self.cost_estimate),
            "quotas": list(self.quotas),
            "concurrency": dict(self.concurrency),
            "rate_limit": dict(self.rate_limit),
            "gang": dict(self.gang),
            "reads": list(self.reads),
            "writes": list(self.writes),
            "conflict_policy": self.conflict_policy,
            "negotiate": dict(self.negotiate),
            "tenant": self.tenant,
            "labels": dict(self.labels),
        }
        return {key: value for key, value in optional.items() if value} | dict(self.extra)


_options = attrgetter(*(one.name for one in fields(Task) if one.name not in ("task_type", "data", "id")))
_NO_OPTIONS = _options(Task(""))
"""As most tasks of a large batch have them: they are not looked at one by one."""


@dataclass(slots=True)
class Dag:
    """Tasks that depend on each other by name; they enter whole or not at all (≤ 10,000 tasks)."""

    tasks: list[Task] = field(default_factory=list)
    join: str | None = None
    """When the parent completes: `all` (default), `any` or `quorum` (then `count`)."""
    count: int | None = None
    priority: int = 0
    labels: Mapping[str, str] = field(default_factory=dict)
    tenant: str | None = None
    deadline: datetime | str | None = None
    budget: str | None = None
    """Of tasks that name none."""
    consumes: Sequence[str] = ()
    """Artefacts that are there already."""

    def add(self, task: Task, *, after: Sequence[str] = ()) -> str:
        """Adds a task behind those named in `after` and returns its name (made up when it has none)."""
        if task.name is None:
            task.name = f"{task.task_type}-{len(self.tasks)}"
        task.dependencies = [*task.dependencies, *after]
        self.tasks.append(task)
        return task.name

    def to_wire(self) -> dict[str, Any]:
        """The object that `POST /tasks/distributed` takes."""
        wire: dict[str, Any] = {"tasks": [task.to_wire() for task in self.tasks]}
        if self.join is not None:
            wire["join"] = {"policy": self.join} | ({} if self.count is None else {"count": self.count})
        optional: dict[str, Any] = {
            "priority": self.priority,
            "labels": dict(self.labels),
            "tenant": self.tenant,
            "deadline": None if self.deadline is None else rfc3339(self.deadline),
            "budget": self.budget,
            "consumes": list(self.consumes),
        }
        wire.update({key: value for key, value in optional.items() if value})
        return wire


@dataclass(frozen=True, slots=True)
class TaskState:
    """A task as the server described it; `raw` has every field of the answer, which is short where many were waited for."""

    raw: Mapping[str, Any]

    @property
    def id(self) -> str:
        return str(self.raw["id"])

    @property
    def status(self) -> str:
        return str(self.raw["status"])

    @property
    def ended(self) -> bool:
        """Completed, failed, skipped or cancelled."""
        return self.status in END_STATUSES

    @property
    def succeeded(self) -> bool:
        return self.status == "completed"

    @property
    def result(self) -> Any:
        """The result, or None while there is none."""
        return self.raw.get("result")

    @overload
    def result_as(self, kind: type[T]) -> T: ...

    @overload
    def result_as(self, kind: Any) -> Any: ...

    def result_as(self, kind: Any) -> Any:
        """The result as an object of that type (docs/types.md). Raises ValueError: while there is none, or with the place
        where it does not fit."""
        from taskquorum.common.typed_values import convert

        if not self.succeeded:
            why = "" if self.error is None else f" ({self.error.get('code')}: {self.error.get('message')})"
            raise ValueError(f"task {self.id} has no result: it is {self.status}{why}")
        if "result" not in self.raw:
            raise ValueError(f"the result of task {self.id} is not in this answer: `wait` fetches it")
        return convert(self.result, kind, "result")

    @property
    def error(self) -> Mapping[str, Any] | None:
        """`{"code", "message", "retryable"}` of the last failure, if any."""
        error: Mapping[str, Any] | None = self.raw.get("error")
        return error

    @property
    def assigned_agent_id(self) -> str | None:
        agent = self.raw["assigned_agent_id"]
        return None if agent is None else str(agent)

    def __getitem__(self, name: str) -> Any:
        return self.raw[name]


@dataclass(frozen=True, slots=True)
class Submitted:
    """The answer to a submit: the task's (or the DAG parent's) id, and the ids by name of a DAG."""

    id: str
    revision: int
    status: str | None = None
    tasks: Mapping[str, str] = field(default_factory=dict)
    warnings: Sequence[Mapping[str, Any]] = ()
    """What is likely to go wrong: `{"code", "field", "detail"}` each (docs/graphs.md)."""

    @classmethod
    def from_wire(cls, body: Mapping[str, Any], revision: int) -> Submitted:
        """The object of an answer; `revision` counts when it names none."""
        names = {str(task["name"]): str(task["id"]) for task in body.get("tasks", [])}
        return cls(
            str(body["id"]), int(body.get("revision", revision)), body.get("status"), names, tuple(body.get("warnings", ()))
        )


def warned(found: Iterable[tuple[Sequence[str], Sequence[Mapping[str, Any]]]]) -> list[str]:
    """What submits were warned of, in lines for people: one for all tasks of a type that no agent can do. Each submit comes with
    the task types of its tasks in order, and with its `warnings`."""
    lines: dict[tuple[str, str], tuple[str, int]] = {}
    for types, warnings in found:
        for warning in warnings:
            code, detail = warning["code"], warning["detail"]
            place = _OF_TASK.fullmatch(warning["field"]) if code == "no_agent" else None
            kind = types[int(place[1] or 0)] if place else ""
            key = (code, kind) if kind else ("", detail)
            first, count = lines.get(key, (detail, 0))
            lines[key] = first, count + 1
    return [first if count == 1 else f"{first}; the same holds for other tasks of this type" for first, count in lines.values()]


@dataclass(frozen=True, slots=True)
class Page:
    """One page of a list, newest first."""

    items: Sequence[Mapping[str, Any]]
    next_cursor: str | None
    revision: int
    count: int | None = None


@dataclass(frozen=True, slots=True)
class Value:
    """A key's value with what `If-Match` needs."""

    key: str
    value: Any
    revision: int
    create_revision: int
    version: int
    lease: str | None = None


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """One thing that happened at `revision`; several can share it."""

    revision: int
    kind: str
    type: str
    id: str
    object: Mapping[str, Any]

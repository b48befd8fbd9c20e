"""The objects that a client submits (`Task`, `Dag`) and receives (`TaskState`, `Submitted`).

Only the fields that were set are sent. The server's defaults therefore apply, and a node of the previous release accepts a task
that does not use newer fields.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import UTC, datetime, timedelta
from enum import IntEnum
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol, Self, TypeVar, overload

import orjson

from taskquorum import responses
from taskquorum.client.plan_schema import plan_schema
from taskquorum.client.plans import Plan, TaskTypes
from taskquorum.common import arrays
from taskquorum.common.control_characters import one_line
from taskquorum.common.durations import milliseconds
from taskquorum.common.protocol import ARRAYS_LABEL, END_STATUSES, WhenBusy

T = TypeVar("T")
MaxCost = int | str | Mapping[str, int | str]
GraphLimits = Mapping[str, int | Mapping[str, int | str]] | None

_OF_TASK: Final = re.compile(r"(?:/\d+)?(?:/tasks/(\d+))?/(?:task_type|requirements)")
"""Matches the JSON pointer of a task's type or requirements in a submit. Group 1 is the task's position in a graph."""


def rfc3339(moment: datetime | str) -> str:
    """Formats a time for the API. Raises ValueError for a datetime without a time zone."""
    if isinstance(moment, str):
        return moment
    if not isinstance(moment, datetime):
        raise TypeError(
            f"a time must be a datetime or an RFC 3339 string, got {moment!r}. "
            "For a time relative to now, write datetime.now(UTC) + timedelta(minutes=5). "
            "Inside a task, write await ctx.now() + timedelta(minutes=5), which stays the same when the task resumes."
        )
    if moment.tzinfo is None:
        raise ValueError(
            f"the time {moment.isoformat()} has no time zone. Use an aware datetime, such as datetime.now(UTC), or "
            "await ctx.now() inside a task."
        )
    return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _names(names: Sequence[str]) -> list[str]:
    """Returns the names as a list. A single string counts as one name, not as a sequence of characters."""
    if isinstance(names, str):
        return [names] if names else []
    given: list[Any] = [names] if isinstance(names, Task | Submitted | TaskState) else list(names)
    for name in given:
        if isinstance(name, Task | Submitted | TaskState):
            advice = "Use the name that Dag.add() returns" if isinstance(name, Task) else "Use its .id"
            raise TypeError(f"expected the name or id of a task, got a {type(name).__name__} object. {advice}.")
    return given


_MAPPING_EXAMPLES: Final = {
    "capabilities": '{"gpu": 1.0}',
    "resources": '{"slots": 2}',
    "agent_labels": '{"region": "eu"}',
    "retry": '{"max_attempts": 3}',
    "cost_estimate": '{"tokens": 2000}',
    "concurrency": '{"key": "crawler", "max": 4}',
    "rate_limit": '{"key": "crawler", "per_minute": 60}',
    "gang": '{"id": "training", "size": 4}',
    "negotiate": '{"about": "deadline"}',
    "labels": '{"team": "search"}',
}


def _mapping(owner: Task | Dag, name: str) -> dict[str, Any]:
    """Returns a copy of a field that must be a mapping. Raises TypeError with an example if it is something else."""
    value = getattr(owner, name)
    try:
        return dict(value)
    except TypeError, ValueError:
        raise TypeError(f"{name} must be a dict, got {value!r:.80}. Example: {name}={_MAPPING_EXAMPLES[name]}") from None


class RetryPolicy(Protocol):
    """The part of `Retry` that a `Task` needs. With it, a program that only submits tasks need not import the agent's code."""

    @property
    def selects_errors(self) -> bool: ...

    def to_wire(self) -> dict[str, Any]: ...


if TYPE_CHECKING:
    Milliseconds = int | timedelta
    RetryOption = RetryPolicy | int | Mapping[str, Any] | None
else:  # `returns=Dag` and Pydantic build a `Task` from its annotations, so these are the types that JSON can hold.
    Milliseconds = int
    RetryOption = int | Mapping[str, Any] | None


def _retry(task: Task) -> dict[str, Any]:
    retry: Any = task.retry
    if type(retry) is int:
        return {"max_attempts": retry, "backoff_ms": 1_000}  # The same policy as `Retry(attempts)`.
    if not retry:
        return {}
    if isinstance(retry, str | float | bool):
        raise TypeError(
            f'retry must be a number of attempts, a Retry or a dict, got {retry!r:.80}. Example: retry={{"max_attempts": 3}}'
        )
    if not hasattr(retry, "selects_errors"):
        return _mapping(task, "retry")
    if retry.selects_errors:
        raise TypeError(
            "the Retry of a Task cannot have on, when or is_repeatable, because only the agent sees the exception. Pass them to "
            "@agent.task(retry=...) instead."
        )
    wire: dict[str, Any] = retry.to_wire()
    return wire


def max_cost_to_wire(max_cost: MaxCost | None) -> dict[str, Any]:
    """Returns the request field for a `max_cost`, or no field for None. The server checks the amount and its currency."""
    if max_cost is None:
        return {}
    if isinstance(max_cost, Mapping):
        return {"max_cost": dict(max_cost)}
    if isinstance(max_cost, bool) or not isinstance(max_cost, int | str):
        raise TypeError(
            f"max_cost must be an amount with a currency, an integer number of millionths or a dict, got {max_cost!r:.80}. "
            'Example: max_cost="0.50 USD"'
        )
    return {"max_cost": max_cost}


class DefaultPriority(IntEnum):
    """Marks a priority that was not given. It compares, encodes and fingerprints as 0, but is not sent.

    It is an enum because msgspec encodes no other subclass of `int`.
    """

    INHERITED = 0

    def __repr__(self) -> str:
        return "0"


def join_to_wire(policy: str | None, count: int | None) -> dict[str, Any]:
    """Returns the `join` field of a request, or nothing if neither value is given."""
    join = {key: value for key, value in (("policy", policy), ("count", count)) if value is not None}
    return {"join": join} if join else {}


@dataclass(slots=True)
class Task:
    """A task to submit. Only `task_type` is required. The fields that end in `_ms` take milliseconds or a `timedelta`."""

    task_type: str
    """The name of the agent function that runs the task."""
    data: Any = None
    """The task's input: a JSON value, a dataclass, a Pydantic model or a msgspec struct (docs/guides/types.md).

    With None, the task function receives `{}`.
    """
    capabilities: Mapping[str, float | Mapping[str, float]] = field(default_factory=dict)
    """The minimum level, from 0 to 1, that the agent needs in each capability, or a dict with `min` and `weight`."""
    name: str | None = None
    """The task's name within a graph, by which other tasks depend on it."""
    id: str | None = None
    """The task's id, as a UUID. By default `submit` generates one, so that a retried request creates no duplicate."""
    priority: int = DefaultPriority.INHERITED
    """The priority, from -10 to 10. Higher starts first. If it is not given, a child gets the priority of its graph or parent."""
    resources: Mapping[str, int] = field(default_factory=dict)
    """The amount of each agent resource that the task occupies. `slots` defaults to 1."""
    agent_labels: Mapping[str, str] = field(default_factory=dict)
    """Labels that the agent must have. A value such as `T4|A10` accepts either alternative."""
    dependencies: Sequence[str] = ()
    """The tasks that must finish first, given as names in the same graph or as ids of existing tasks."""
    on_dependency_failure: str | None = None
    """What happens to this task if a dependency fails: `fail` (the default), `skip` or `run`."""
    optional: bool = False
    """Whether the task's graph can complete even if this task does not."""
    not_before: datetime | str | None = None
    """The earliest time at which the task may start."""
    deadline: datetime | str | None = None
    """The time by which the task must finish. After that, it fails."""
    queue_ms: Milliseconds = 0
    """How long each wait for an agent may take. 0 means no limit."""
    run_ms: Milliseconds = 0
    """How long one attempt may run. 0 means no limit."""
    total_ms: Milliseconds = 0
    """How long the task may take in total. 0 means no limit."""
    retry: RetryOption = field(default_factory=dict)
    """The maximum number of attempts, a `Retry`, or a dict with the API's fields `max_attempts`, `backoff_ms`, `factor`,
    `max_backoff_ms` and `non_retryable`. It replaces the default from `@agent.task`.
    """
    idempotent: bool = False
    """Whether it is safe to run the task more than once."""
    preemptible: bool = False
    """Whether a much more urgent task may interrupt this one at any point outside an effect.

    Without this option, the task can still be preempted after it has saved a checkpoint, or in the first tenth of its predicted
    duration. A member of a gang is preempted only with this option. No attempt is ever moved inside an effect.
    """
    size_hint: int = 0
    """The size of the task's input, which helps to estimate its duration."""
    expected_ms: Milliseconds = 0
    """The expected duration of an attempt. With 0, the cluster estimates it from earlier tasks."""
    consumes: Sequence[str] = ()
    """The artifacts that the task needs. In a graph, it waits for the tasks that produce them."""
    produces: Sequence[str] = ()
    """The artifacts that the task creates for other tasks in its graph."""
    budget: str | None = None
    """The budget that pays for the task. The estimated cost is reserved from it before the task starts."""
    cost_estimate: Mapping[str, int | str] = field(default_factory=dict)
    """The expected maximum cost of an attempt, such as `{"tokens": 2000, "money": "0.02 USD"}`. A task whose steps have their own
    estimates does not need one.
    """
    quotas: Sequence[str] = ()
    """The names of alternative quotas, for example one for each model provider.

    The cluster picks the first one with free capacity, and the task function finds it in `Context.quota`.
    """
    concurrency: Mapping[str, Any] = field(default_factory=dict)
    """A concurrency limit with `key` and `max`. The task starts only while fewer than `max` tasks with that key are running."""
    rate_limit: Mapping[str, Any] = field(default_factory=dict)
    """A rate limit with `key` and `per_minute`. Tasks with the same key start at evenly spaced times."""
    gang: Mapping[str, Any] = field(default_factory=dict)
    """Puts the task in a gang, a group of tasks that all start at the same time. The fields are the gang's `id` and `size`."""
    reads: Sequence[str] = ()
    """The resources that no other task may write while this one runs, as names or as patterns such as `doc:*`."""
    writes: Sequence[str] = ()
    """The resources that no other task may read or write while this one runs. `state/<key>` refers to a key in the store."""
    conflict_policy: str | Mapping[str, str] | None = None
    """How conflicts with other tasks are resolved: a rule's name, or a dict with `prefer` and `loser` (docs/guides/conflicts.md).
    """
    negotiate: Mapping[str, Any] = field(default_factory=dict)
    """Makes agents bid for the task. The fields are `about` (`deadline`, `capability` or `writes`), `round_ms` and `otherwise`.
    """
    tenant: str | None = None
    """The tenant that owns the task. The default is the client's tenant."""
    labels: Mapping[str, str] = field(default_factory=dict)
    """Labels by which the task can be listed, watched and paused."""
    extra: Mapping[str, Any] = field(default_factory=dict)
    """Additional fields of the API request, which are sent unchanged."""
    hold_while_waiting: bool = True
    """Whether the task keeps its `reads`, `writes`, concurrency key and locks while it sleeps or waits. See
    docs/guides/conflicts.md.
    """
    max_cost: MaxCost | None = None
    """The most that the task and all its children may spend: an amount such as `"0.50 USD"`, an integer number of millionths, or
    a limit for each unit, such as `{"tokens": 50_000}` (docs/guides/budgets.md).
    """
    session: str | None = None
    """Makes the task the next turn of this session. Turns run one at a time and in order (docs/guides/conversations.md)."""
    when_busy: WhenBusy = "queue"
    """What happens if the session has an unfinished turn. The task waits (`queue`), is rejected (`reject`), cancels the turn that
    has started (`interrupt`), or cancels the turns that have not (`replace`).
    """
    session_title: str | None = None
    """The session's title, of at most 255 bytes. It applies only if this turn creates the session."""
    resume_over_budget: bool = False
    """Whether a task that has steps resumes if its budget is exhausted by then. Its function can then catch the next refusal."""
    protect_claims: bool | None = None
    """Whether the task keeps its `reads` and `writes` from its start to its end, also through retries. By default, it does once
    it has steps or a checkpoint, unless the cluster's settings say otherwise (docs/guides/conflicts.md).
    """
    reuse: str | None = None
    """The version of the task's recipe, such as `"v1"`. It declares that the result depends only on the task's inputs, so that
    the task can take the result of an equal one instead of running (docs/guides/reuse.md).
    """

    def from_template(self, template: str, args: Mapping[str, Any] | None = None, *, limits: GraphLimits = None) -> Self:
        """Returns a copy of this task that becomes the parent of a stored graph (docs/guides/graphs.md).

        Args:
            template: The name of the template.
            args: The values of the template's parameters.
            limits: Limits for the generated graph: `tasks`, `width`, `depth` and `cost`.
        """
        return self._decomposed("template", {"template": template, "args": dict(args or {})}, limits)

    def dataflow(
        self, kinds: Iterable[Task], *, goal: Sequence[str], given: Sequence[str] = (), limits: GraphLimits = None
    ) -> Self:
        """Returns a copy of this task that becomes the parent of the tasks that are needed to produce some artifacts.

        Args:
            kinds: The tasks to choose from, each with `consumes` and `produces`.
            goal: The artifacts to produce.
            given: The artifacts that already exist.
            limits: Limits for the generated graph, as in `from_template`.
        """
        args = {"goal": _names(goal), "given": _names(given), "kinds": [_part(kind, "kinds") for kind in kinds]}
        return self._decomposed("dataflow", args, limits)

    def map_reduce(self, items: Iterable[Any], *, map: Task, reduce: Task, limits: GraphLimits = None) -> Self:
        """Returns a copy of this task that becomes the parent of tasks that process `items` in parts and combine the results.

        Args:
            items: The JSON values to split into parts.
            map: The task to run for each part. The cluster adds `items`, `part` and `parts` to its data.
            reduce: The task that combines up to eight results, which it receives as inputs.
            limits: Limits for the generated graph, as in `from_template`.
        """
        if isinstance(items, str | Mapping):
            raise TypeError(f"items must be a list of values, got a {type(items).__name__}. Convert it with list() or split().")
        args = {"items": list(items), "map": _part(map, "map"), "reduce": _part(reduce, "reduce")}
        return self._decomposed("map_reduce", args, limits)

    def planned_by(self, planner: Task, *, limits: GraphLimits = None) -> Self:
        """Returns a copy of this task that becomes the parent of the `Dag` that another task returns.

        Args:
            planner: The task that creates the graph. The cluster adds `task_type`, `task_data` and `limits` to its data.
            limits: Limits for the generated graph, as in `from_template`.
        """
        return self._decomposed("planner", {"planner": _part(planner, "planner")}, limits)

    def _decomposed(self, strategy: str, args: dict[str, Any], limits: GraphLimits) -> Self:
        decompose = {"strategy": strategy, "args": args | ({"limits": dict(limits)} if limits else {})}
        return replace(self, extra={**self.extra, "decompose": decompose})

    def to_wire(self) -> dict[str, Any]:
        """Returns the task as a request body for `POST /tasks/distributed`."""
        wire: dict[str, Any] = {"task_type": self.task_type}
        if type(self.task_type) is not str:
            _check_task_type(self.task_type)
        if self.data is not None:
            wire["task_data"] = self.data
        if self.id:
            wire["id"] = self.id
        if type(self.priority) is not DefaultPriority and self.priority == 0:
            wire["priority"] = 0  # Unlike the other empty values, an explicit 0 overrides an inherited value.
        if _options(self) != _NO_OPTIONS:
            wire.update(self._options())
        # orjson refuses an array much sooner than Python could search the data for one.
        try:
            may_have_arrays = arrays.DATA_MEMBER_BYTES in orjson.dumps(self.data, None, orjson.OPT_PASSTHROUGH_DATACLASS)
        except TypeError:
            may_have_arrays = True
        return _with_packed_arrays(wire) if may_have_arrays and "decompose" not in wire else wire

    def _options(self) -> dict[str, Any]:
        """Returns the request fields for all options that were set, other than the type, data and id."""
        requirements = {
            "capabilities": _mapping(self, "capabilities"),
            "resources": _mapping(self, "resources"),
            "labels": _mapping(self, "agent_labels"),
        }
        timeouts = {name: milliseconds(getattr(self, name)) for name in ("queue_ms", "run_ms", "total_ms")}
        optional: dict[str, Any] = {
            "name": self.name,
            "priority": self.priority,
            "requirements": {key: value for key, value in requirements.items() if value},
            "dependencies": _names(self.dependencies),
            "on_dependency_failure": self.on_dependency_failure,
            "optional": self.optional,
            "not_before": None if self.not_before is None else rfc3339(self.not_before),
            "deadline": None if self.deadline is None else rfc3339(self.deadline),
            "timeouts": {key: value for key, value in timeouts.items() if value},
            "retry": _retry(self),
            "idempotent": self.idempotent,
            "preemptible": self.preemptible,
            "size_hint": self.size_hint,
            "expected_ms": milliseconds(self.expected_ms),
            "consumes": _names(self.consumes),
            "produces": _names(self.produces),
            "budget": self.budget,
            "cost_estimate": _mapping(self, "cost_estimate"),
            "quotas": _names(self.quotas),
            "concurrency": _mapping(self, "concurrency"),
            "rate_limit": _mapping(self, "rate_limit"),
            "gang": _mapping(self, "gang"),
            "reads": _names(self.reads),
            "writes": _names(self.writes),
            "conflict_policy": self.conflict_policy,
            "negotiate": _mapping(self, "negotiate"),
            "tenant": self.tenant,
            "labels": _mapping(self, "labels"),
            "when_busy": self.when_busy != "queue" and self.when_busy,
            "session_title": self.session_title,
            "resume_over_budget": self.resume_over_budget,
            "reuse": self.reuse,
        }
        opt_out = {} if self.hold_while_waiting else {"hold_while_waiting": False}
        return (
            {key: value for key, value in optional.items() if value}
            | opt_out
            | ({} if self.protect_claims is None else {"protect_claims": self.protect_claims})
            | ({} if self.session is None else {"session": self.session})
            | max_cost_to_wire(self.max_cost)
            | dict(self.extra)
        )


def _with_packed_arrays(wire: dict[str, Any]) -> dict[str, Any]:
    data = arrays.as_data(wire.get("task_data"))
    if not arrays.has_packed_arrays(data):
        return wire
    requirements = wire.get("requirements", {})
    labels = {**requirements.get("labels", {}), ARRAYS_LABEL: "true"}
    return wire | {"task_data": data, "requirements": {**requirements, "labels": labels}}


def _part(task: object, name: str) -> dict[str, Any]:
    """Returns a task's request with the data as it is, which a cluster that generates a graph must be able to read."""
    if not isinstance(task, Task):
        raise TypeError(f'{name} takes a Task, got {task!r:.80}. Write Task("TASK_TYPE").')
    data = {} if task.data is None else {"task_data": task.data}
    return {"task_type": task.task_type, **data} | replace(task, data=None).to_wire()


def _check_task_type(task_type: object) -> None:
    if callable(task_type) or isinstance(task_type, Mapping):
        raise TypeError(
            f"the first argument of Task is the task type as a string, got {type(task_type).__name__}. "
            'Write Task("NAME", data), with the name that the agent uses in @agent.task("NAME").'
        )


_options = attrgetter(*(one.name for one in fields(Task) if one.name not in ("task_type", "data", "id")))
_NO_OPTIONS = _options(Task(""))
"""The option values of a task that sets none. Comparing a task with them is a fast way to skip encoding its options."""


@dataclass(slots=True)
class Dag:
    """A graph of up to 10,000 tasks that depend on each other by name.

    The graph is submitted atomically: either all of its tasks are accepted, or none is.
    """

    tasks: list[Task] = field(default_factory=list)
    """The tasks of the graph. Use `add` to append one together with its dependencies."""
    join: str | None = None
    """How many tasks must complete for the graph to complete: `all` (the default), `any`, or `quorum` together with `count`."""
    count: int | None = None
    """The number of tasks that must complete with `join="quorum"`."""
    priority: int = 0
    """The priority of the graph, from -10 to 10. Higher starts first."""
    labels: Mapping[str, str] = field(default_factory=dict)
    """Labels by which the graph can be listed and watched."""
    tenant: str | None = None
    """The tenant that owns the graph. The default is the client's tenant."""
    deadline: datetime | str | None = None
    """The time by which the whole graph must finish. After that, it fails."""
    budget: str | None = None
    """The budget for the tasks that do not name their own."""
    consumes: Sequence[str] = ()
    """The artifacts that already exist, so that no task in the graph has to produce them."""
    max_cost: MaxCost | None = None
    """The most that all tasks of the graph may spend together. It has the same forms as `Task.max_cost`."""

    @staticmethod
    def plan_schema(types: TaskTypes, *, claims: bool = False) -> dict[str, Any]:
        """Returns the JSON Schema of a plan, for a model's structured output (docs/guides/fleets.md).

        Args:
            types: The task types that the plan may use, as `ctx.task_types` returns them, or their names.
            claims: Whether each task has the fields `reads` and `writes`.
        """
        return plan_schema(types, claims=claims)

    @staticmethod
    def from_plan(
        plan: Any,
        *,
        types: TaskTypes,
        completed: Mapping[str, str] | None = None,
        max_tasks: int = 1_000,
        agent_labels: Mapping[str, str] | None = None,
        resources: Mapping[str, int] | None = None,
        reuse: Mapping[str, str] | None = None,
    ) -> Dag:
        """Returns the graph for a plan that a model has written (docs/guides/fleets.md).

        A fault in the plan raises nothing here. The graph is then refused when it is awaited, returned by a planner or submitted.

        Args:
            plan: A value that matches `plan_schema`, or its JSON text. Its tasks can set only `name`, `task_type`, `data` or
                `data_json`, `dependencies`, `capabilities`, `reads` and `writes`.
            types: The task types that the plan may use, as `ctx.task_types` returns them, or their names.
            completed: The ids of finished tasks on which the plan may depend, by name, as in `GraphFailed.completed`. If the
                graph is awaited, a task that repeats the name, type and data of a finished one does not run again, unless it has
                claims or one of its dependencies is new or runs again.
            max_tasks: The maximum number of tasks.
            agent_labels: The labels that the agent of every task must have.
            resources: The resources that every task occupies.
            reuse: The `reuse` of the tasks, by task type.
        """
        if isinstance(reuse, str):
            raise TypeError(f'reuse must name the task types, because a plan can mix them. Write {{"TASK_TYPE": {reuse!r}}}.')
        finished = completed or {}
        checked = Plan(plan, types, finished, max_tasks)
        if checked.faults:
            return FaultyDag(faults=checked.faults)
        tasks = [
            Task(
                task["task_type"],
                task.get("data"),
                name=task["name"],
                dependencies=[name if name in checked.names else finished[name] for name in task["dependencies"]],
                capabilities={name: level for name, level in task["capabilities"].items() if level},
                reads=task["reads"],
                writes=task["writes"],
                protect_claims=True if task["reads"] or task["writes"] else None,
                agent_labels=dict(agent_labels or {}),
                resources=dict(resources or {}),
                reuse=(reuse or {}).get(task["task_type"]),
            )
            for task in checked.tasks
        ]
        repeated = {name: task_id for name, task_id in finished.items() if name in checked.names}
        return PlannedDag(tasks, completed=repeated) if completed is not None else Dag(tasks)

    def add(self, task: Task, *, after: Sequence[str] = ()) -> str:
        """Adds a task to the graph, and returns its name.

        Args:
            task: The task. If it has no name, one is generated.
            after: The names of the tasks that must finish first.
        """
        if isinstance(task, Mapping | str):
            raise TypeError(f'Dag.add() takes a Task, got {type(task).__name__}. Write dag.add(Task("TASK_TYPE", data)).')
        if task.name is None:
            task.name = f"{task.task_type}-{len(self.tasks)}"
        task.dependencies = _names(task.dependencies) + _names(after)
        self.tasks.append(task)
        return task.name

    def to_wire(self) -> dict[str, Any]:
        """Returns the graph as a request body for `POST /tasks/distributed`."""
        wire: dict[str, Any] = {"tasks": [task.to_wire() for task in self.tasks], **join_to_wire(self.join, self.count)}
        optional: dict[str, Any] = {
            "priority": self.priority,
            "labels": _mapping(self, "labels"),
            "tenant": self.tenant,
            "deadline": None if self.deadline is None else rfc3339(self.deadline),
            "budget": self.budget,
            "consumes": _names(self.consumes),
        }
        wire.update({key: value for key, value in optional.items() if value})
        return wire | max_cost_to_wire(self.max_cost)


@dataclass(slots=True)
class PlannedDag(Dag):
    """The graph for a plan that may keep completed tasks. `completed` has the ids of those whose names the plan repeats."""

    completed: Mapping[str, str] = field(default_factory=dict)


@dataclass(slots=True)
class FaultyDag(Dag):
    """The graph for a plan that has faults. It has no tasks, and the cluster refuses it with these faults."""

    faults: Sequence[str] = ()

    def to_wire(self) -> dict[str, Any]:
        return {"tasks": [], "faults": list(self.faults)}


@dataclass(frozen=True, slots=True)
class TaskState:
    """The state of a task at the time it was read.

    All fields of the response are in `raw`, and can also be read as `task["field"]`. Tasks returned by `wait_many` have only a
    few fields.
    """

    raw: Mapping[str, Any]
    """All fields of the task, as the server returned them."""

    @property
    def id(self) -> str:
        """The id of the task."""
        return str(self.raw["id"])

    @property
    def status(self) -> str:
        """The status of the task, such as `running`, `completed` or `failed`."""
        return str(self.raw["status"])

    @property
    def ended(self) -> bool:
        """Whether the task has finished: it is completed, failed, skipped or cancelled."""
        return self.status in END_STATUSES

    @property
    def succeeded(self) -> bool:
        """Whether the task has completed successfully."""
        return self.status == "completed"

    @property
    def result(self) -> Any:
        """The task's result, or None if it has not completed."""
        return self.raw.get("result")

    @overload
    def result_as(self, kind: type[T]) -> T: ...

    @overload
    def result_as(self, kind: Any) -> Any: ...

    def result_as(self, kind: Any) -> Any:
        """Converts the task's result to the given type (docs/guides/types.md).

        Raises:
            ValueError: The task has no result, or the result does not match the type. The message names the mismatching field.
        """
        from taskquorum.common.typed_values import convert

        if not self.succeeded:
            why = "" if self.error is None else f" ({self.error.get('code')}: {self.error.get('message')})"
            raise ValueError(
                f"task {self.id} has no result: it is {self.status}{why}. Check task.succeeded before reading the result"
            )
        if "result" not in self.raw:
            raise ValueError(
                f"the result of task {self.id} is not included in this response. Use client.wait(), which fetches the result"
            )
        return convert(self.result, kind, "result")

    @property
    def error(self) -> responses.TaskError | None:
        """The task's latest error, with `code`, `message` and `retryable`. It is None if the task has not failed."""
        error: responses.TaskError | None = self.raw.get("error")
        return error

    @property
    def warnings(self) -> Sequence[responses.TaskWarning]:
        """The warnings that were attached to the task while it ran, each with a `code` and a `message`."""
        return list(self.raw.get("warnings") or ())

    @property
    def questions(self) -> Sequence[responses.Question]:
        """The open questions and signal waits, oldest first. Pass a question's `id` to `give_input` to answer that one."""
        return list(self.raw.get("questions") or ())

    @property
    def assigned_agent_id(self) -> str | None:
        """The id of the agent that the task is assigned to, or None."""
        agent = self.raw["assigned_agent_id"]
        return None if agent is None else str(agent)

    def __getitem__(self, name: str) -> Any:
        return self.raw[name]

    if not TYPE_CHECKING:  # Hide this method from type checkers, so that they still report unknown attributes.

        def __getattr__(self, name: str) -> Any:
            if name.startswith("_") or name == "raw":
                raise AttributeError(name)
            advice = f"Read this field as task[{name!r}]" if name in self.raw else "All fields of the task are in task.raw"
            raise AttributeError(f"'TaskState' object has no attribute {name!r}. {advice}.")


@dataclass(frozen=True, slots=True)
class Submitted:
    """The response to a submit. It has the id of the task, or of the graph's parent task, but not the result."""

    id: str
    """The id of the task, or of the graph's parent task."""
    revision: int
    """The cluster's revision at which the task was stored."""
    status: str | None = None
    """The task's status right after the submit. It is `deleted` if an idempotency key belongs to a task that no longer exists."""
    tasks: Mapping[str, str] = field(default_factory=dict)
    """The id of every task of a DAG, in order. A task without a name is listed by its position: `#0`, `#1` and so on."""
    warnings: Sequence[Mapping[str, Any]] = ()
    """Likely problems with the submitted tasks, each with `code`, `field` and `detail` (docs/guides/graphs.md)."""

    @classmethod
    def from_wire(cls, body: Mapping[str, Any], revision: int) -> Submitted:
        """Parses a submit response. `revision` is used if the body does not have one."""
        names = _ids_by_name(body["tasks"]) if "tasks" in body else {}
        return cls(
            str(body["id"]), int(body.get("revision", revision)), body.get("status"), names, tuple(body.get("warnings", ()))
        )

    if not TYPE_CHECKING:  # Hide this method from type checkers, so that they still report unknown attributes.

        def __getattr__(self, name: str) -> Any:
            message = f"'Submitted' object has no attribute {name!r}"
            if name in ("result", "result_as", "error", "succeeded", "ended", "get", "wait"):
                message += (
                    ", because submit() returns before the task has run. "
                    "Use submit(task, wait=True), or client.wait(submitted.id), to get the finished task."
                )
            elif name == "task_id":
                message += ". The task's id is submitted.id."
            raise AttributeError(message)


def _ids_by_name(tasks: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    taken = {task.get("name") for task in tasks}
    ids = {}
    for position, task in enumerate(tasks):
        if not (name := task.get("name")):
            name = f"#{position}"
            while name in taken:
                name = f"#{name}"
        ids[name] = str(task["id"])
    return ids


def warned(found: Iterable[tuple[Sequence[str], Sequence[Mapping[str, Any]]]]) -> list[str]:
    """Formats the warnings of several submits as readable lines.

    Several "no agent can run this task" warnings for the same task type become one line. Each item of `found` has the types of
    one submit's tasks in order, and that submit's warnings.
    """
    lines: dict[tuple[str, str], tuple[str, int]] = {}
    for types, warnings in found:
        for warning in warnings:
            code = warning["code"]
            detail = warning["detail"]
            place = _OF_TASK.fullmatch(warning["field"]) if code == "no_agent" else None
            kind = types[int(place[1] or 0)] if place else ""
            key = (code, kind) if kind else ("", detail)
            first, count = lines.get(key, (detail, 0))
            lines[key] = first, count + 1
    more = " (this also applies to other tasks of this type)"
    return [one_line(first) + more * (count > 1) for first, count in lines.values()]


@dataclass(frozen=True, slots=True)
class Page[Item_co: Mapping[str, Any] = Mapping[str, Any]]:
    """One page of a list. To get the next page, pass `next_cursor` as `cursor`. It is None on the last page."""

    items: Sequence[Item_co]
    """The objects on this page."""
    next_cursor: str | None
    """The cursor of the next page, or None if this is the last one."""
    revision: int
    """The cluster's revision at which the page was read."""
    count: int | None = None
    """The total number of matching objects, if it was requested."""


@dataclass(frozen=True, slots=True)
class Value:
    """A key and its value. Pass `revision` as `if_match` to write the key only if it has not changed."""

    key: str
    """The name of the key."""
    value: Any
    """The stored JSON value."""
    revision: int
    """The revision of the latest write to the key."""
    create_revision: int
    """The revision at which the key was created."""
    version: int
    """The number of times the key has been written since it was created."""
    lease: str | None = None
    """The id of the lease that the key is attached to, or None."""


@dataclass(frozen=True, slots=True)
class WatchEvent:
    """An event delivered by `watch`. Several events can have the same `revision`."""

    revision: int
    """The cluster's revision at which the event happened."""
    kind: str
    """The kind of object that changed, such as `task`, `agent`, `node` or `kv`."""
    type: str
    """What happened to the object, such as `completed` or `put`."""
    id: str
    """The id or key of the object."""
    object: Mapping[str, Any]
    """The object's fields as of the event."""

"""Shapes of what the API answers, for OpenAPI: the bytes themselves are rendered by the node."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Literal

import msgspec
from msgspec import UNSET, Struct, UnsetType

from taskquorum_server.features.conflicts.schema import ConflictPolicy
from taskquorum_server.features.human_input.answers import Question
from taskquorum_server.features.tasks.schema import Concurrency, Gang, Negotiate, RateLimit, Requirements, RetryPolicy, Timeouts
from taskquorum_server.http.problem_answers import Problem, TaskStatus


class Warned(Struct):
    """What is likely to go wrong; `field` is a JSON pointer into the body."""

    code: Literal["no_agent", "deadline_missed"]
    field: str
    detail: str


class Submitted(Struct):
    id: str
    status: TaskStatus
    revision: int
    warnings: list[Warned] | UnsetType = UNSET


class NamedId(Struct):
    name: str
    id: str


class DagSubmitted(Struct):
    id: str
    status: TaskStatus
    tasks: list[NamedId]
    revision: int
    warnings: list[Warned] | UnsetType = UNSET


class PlannedTask(Struct):
    """`agents` could do it; `source` says where the expected duration comes from; `transfer_ms` is the way to the agent."""

    name: str
    task_type: str
    dependencies: list[str]
    agents: int
    expected_ms: int
    source: Literal["submit", "history", "assumed"]
    transfer_ms: int
    ends_ms: int


class DryRun(Struct):
    """What a submit would come to. `makespan_ms` is max(critical path, work / slots), null while no agent could help."""

    dry_run: bool
    tasks: list[PlannedTask]
    critical_path: list[str]
    critical_path_ms: int
    work_ms: int
    slots: int
    makespan_ms: int | None
    cost: dict[str, int]
    width: int
    depth: int
    warnings: list[Warned]
    revision: int


class Expanded(Struct):
    """The task, and the children that were added."""

    id: str
    status: TaskStatus
    tasks: list[NamedId]
    revision: int
    warnings: list[Warned] | UnsetType = UNSET


class SubmittedItem(Struct):
    """One of `id` or `error`."""

    id: str | UnsetType = UNSET
    status: TaskStatus | UnsetType = UNSET
    tasks: list[NamedId] | UnsetType = UNSET
    warnings: list[Warned] | UnsetType = UNSET
    error: Problem | UnsetType = UNSET


class BatchSubmitted(Struct):
    items: list[SubmittedItem]
    revision: int


class Cause(Struct):
    """The task below a failed graph that failed first by itself."""

    task_id: str
    name: str | None
    task_type: str
    code: str
    message: str


class TaskError(Struct):
    code: str
    message: str
    retryable: bool
    cause: Cause | UnsetType = UNSET
    """With `child_failed` alone, where one task is asked for."""


class JoinState(Struct):
    """When a parent is done, and how far its children are; `count` belongs to `quorum`."""

    policy: Literal["all", "any", "quorum"]
    children: int
    completed: int
    ended: int
    count: int | UnsetType = UNSET


class StepSummary(Struct):
    """`cost` is all that was settled for steps; `cost_unrecorded` of it is the estimates of calls whose attempt ended first."""

    count: int
    bytes: int
    children_running: int
    sleeps_until: datetime | None
    cost: dict[str, int]
    cost_unrecorded: dict[str, int]


class Task(Struct):
    id: str
    parent_task_id: str | None
    name: str | None
    task_type: str
    task_data: Any
    status: TaskStatus
    assigned_agent_id: str | None
    created_at: datetime
    started_at: datetime | None
    completed_at: datetime | None
    dependencies: list[str]
    priority: int
    retry_count: int
    epoch: int
    revision: int
    attempts: int
    tenant: str
    labels: dict[str, str]
    requirements: Requirements
    on_dependency_failure: str
    optional: bool
    not_before: datetime | None
    deadline: datetime | None
    timeouts: Timeouts
    retry: RetryPolicy | None
    idempotent: bool
    preemptible: bool
    size_hint: int
    cost_estimate: dict[str, int]
    expected_ms: int
    consumes: list[str]
    produces: list[str]
    progress: float
    progress_message: str | None
    error: TaskError | None
    cost: dict[str, int]
    budget: str | UnsetType | None = UNSET
    quotas: list[str] | UnsetType = UNSET
    join: JoinState | None = None
    negotiate: Negotiate | UnsetType = UNSET
    waits_for: Question | UnsetType = UNSET
    """With `input_required` alone."""
    steps: StepSummary | UnsetType = UNSET
    result: Any = None
    reads: list[str] | UnsetType = UNSET
    writes: list[str] | UnsetType = UNSET
    conflict_policy: ConflictPolicy | UnsetType = UNSET
    concurrency: Concurrency | UnsetType = UNSET
    rate_limit: RateLimit | UnsetType = UNSET
    gang: Gang | UnsetType = UNSET
    clone_id: str | UnsetType = UNSET
    clone_of: str | UnsetType = UNSET
    """A clone does a task's work beside a slow attempt, as a task of its own."""
    fetched_ahead_by: str | UnsetType = UNSET
    """The agent that will begin it when an attempt ends there."""
    checkpoint: Any = UNSET
    excluded_agents: list[str] | UnsetType = UNSET
    children: list[Task] | UnsetType = UNSET
    events: list[TimelineEvent] | UnsetType = UNSET


class TimelineEvent(Struct):
    type: str
    at: datetime
    revision: int
    epoch: int
    agent_id: str | None
    reason: str | None


class TaskList(Struct):
    items: list[Task]
    next_cursor: str | None
    revision: int
    count: int | UnsetType | None = UNSET


class Timeline(Struct):
    items: list[TimelineEvent]
    next_cursor: None
    revision: int


class TaskState(Struct):
    id: str
    status: TaskStatus
    epoch: int
    revision: int
    conflict: str | UnsetType = UNSET
    """Of a completion that does not count, as it rests on keys that have changed: the id of the conflict."""


class GraphNode(Struct):
    id: str
    name: str | None
    task_type: str
    status: TaskStatus
    assigned_agent_id: str | None
    progress: float
    started_at: datetime | None
    completed_at: datetime | None


class GraphEdge(Struct):
    """`to` depends on `from`."""

    to: str
    from_: str = msgspec.field(name="from")


class Graph(Struct):
    root: str
    nodes: list[GraphNode]
    edges: list[GraphEdge]


class OpenDependency(Struct):
    task_id: str
    name: str | None
    status: TaskStatus


class Constraint(Struct):
    """`constraint` of an agent: status, task_type, label, capability, resource (too small even when empty), excluded, busy,
    devices (what is free lies on several); of what holds a task back: pause, concurrency, rate, gang, budget, quota, negotiation,
    claim (another task has what it reads or writes)."""

    constraint: str
    name: str | UnsetType | None = UNSET
    needs: Any = UNSET
    has: Any = UNSET
    agents: int | UnsetType = UNSET
    """How many agents fail on this one first."""
    task_id: str | UnsetType = UNSET
    status: str | UnsetType = UNSET
    """Of the task that has what this one needs."""
    detail: str | UnsetType = UNSET


class Weighed(Struct):
    """An agent and its score terms, each 0..1 (docs/scheduling.md)."""

    agent_id: str
    terms: dict[str, float]


class Decision(Weighed):
    instead_of: Weighed | None
    """The next best agent; null when no other could take it."""


class Candidate(Struct):
    agent_id: str | None
    feasible: bool
    lacks: list[Constraint]
    score: float | UnsetType = UNSET
    terms: dict[str, float] | UnsetType = UNSET


class AgentCounts(Struct):
    known: int
    feasible: int
    blocked: list[Constraint]


class Predicted(Struct):
    """How long it runs, and from how many finished attempts that is known."""

    p50_ms: float | None
    p90_ms: float | None
    samples: int
    level: str | None


class Place(Struct):
    """Its place among the waiting tasks of its tenant and lane; the turns of `others` come in between."""

    lane: str
    waiting: int
    place: int | UnsetType = UNSET
    others: int | UnsetType = UNSET


class Explanation(Struct):
    """What the scheduler knows (from `predicted` on) is null when the task has ended or no leader was asked."""

    id: str
    status: TaskStatus
    why: str
    would_run: list[str]
    delayed_until: datetime | None
    dependencies_open: int
    dependencies: list[OpenDependency]
    held_back: list[Constraint]
    agent_id: str | None
    decision: Decision | None
    predicted: Predicted | None
    predicted_start: datetime | None
    predicted_end: datetime | None
    queue: Place | None
    agents: AgentCounts | None
    candidates: list[Candidate] | None
    revision: int

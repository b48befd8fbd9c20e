"""Response schemas of the task endpoints. They are used mainly for OpenAPI; the native node renders most of the JSON."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Literal

import msgspec
from msgspec import UNSET, Struct, UnsetType

from taskquorum_server.features.conflicts.schema import ConflictPolicy
from taskquorum_server.features.human_input.answers import Question
from taskquorum_server.features.tasks.schema import Concurrency, Gang, Negotiate, RateLimit, Requirements, RetryPolicy, Timeouts
from taskquorum_server.http.field_types import Name, Text
from taskquorum_server.http.problem_answers import Problem, TaskStatus


class Warned(Struct):
    """A warning about a likely problem with a submit. `field` is a JSON pointer into the request body."""

    code: Literal["no_agent", "deadline_missed"]
    field: str
    detail: str


SubmittedStatus = TaskStatus | Literal["deleted"]


class Submitted(Struct):
    """An accepted submit. The status is `deleted` if the idempotency key belongs to a task that no longer exists."""

    id: str
    status: SubmittedStatus
    revision: int
    warnings: list[Warned] | UnsetType = UNSET


class NamedId(Struct):
    name: str
    id: str


class DagSubmitted(Struct):
    id: str
    status: SubmittedStatus
    tasks: list[NamedId]
    revision: int
    warnings: list[Warned] | UnsetType = UNSET


class PlannedTask(Struct):
    """The forecast for one task in a dry run.

    `agents` is the number of agents that could run it. `source` is where `expected_ms` comes from. `transfer_ms` is the time
    needed to deliver the task to an agent.
    """

    name: str
    task_type: str
    dependencies: list[str]
    agents: int
    expected_ms: int
    source: Literal["submit", "history", "assumed"]
    transfer_ms: int
    ends_ms: int


class DryRun(Struct):
    """The forecast for a submit that was not executed.

    `makespan_ms` is the larger of the critical path and the total work divided by the slots. It is null if no agent could run the
    tasks.
    """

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
    currency: str | UnsetType = UNSET
    """The cluster's currency. Present only if `cost` includes money."""


class Expanded(Struct):
    """An expanded task and the children that were added to it."""

    id: str
    status: TaskStatus
    tasks: list[NamedId]
    revision: int
    warnings: list[Warned] | UnsetType = UNSET


class SubmittedItem(Struct):
    """The outcome of one submit in a batch. It has either `id` or `error`."""

    id: str | UnsetType = UNSET
    status: SubmittedStatus | UnsetType = UNSET
    revision: int | UnsetType = UNSET
    tasks: list[NamedId] | UnsetType = UNSET
    warnings: list[Warned] | UnsetType = UNSET
    error: Problem | UnsetType = UNSET


class BatchSubmitted(Struct):
    items: list[SubmittedItem]
    revision: int


class Cause(Struct):
    """The task whose own failure first caused a graph to fail."""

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
    """The root cause. Present only for the code `child_failed`, and only when a single task is read."""


class JoinState(Struct):
    """A parent's completion policy and its children's progress. `count` is the number of children that `quorum` requires."""

    policy: Literal["all", "any", "quorum"]
    children: int
    completed: int
    ended: int
    count: int | UnsetType = UNSET


class StepSummary(Struct):
    """A summary of a task's steps.

    `cost` is the total charged for steps. `cost_unrecorded` is the part of it that no step shows: the cost of calls that were
    stopped, tried again, or lost with their attempt.
    """

    count: int
    bytes: int
    children_running: int
    sleeps_until: datetime | None
    cost: dict[str, int]
    cost_unrecorded: dict[str, int]


class TaskWarning(Struct, forbid_unknown_fields=True):
    """A warning that the task's result may be wrong. A task keeps its first 32 distinct warnings."""

    code: Name
    message: Text = ""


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
    due_at: datetime | UnsetType = UNSET
    """The time at which the schedule was due, if a schedule has submitted the task or one of its ancestors."""
    session: str | UnsetType = UNSET
    """The session of which the task is a turn."""
    forked_session: str | UnsetType = UNSET
    """The session of the turn from which the task was forked. A fork cannot read or change it."""
    budget: str | UnsetType | None = UNSET
    max_cost: dict[str, int] | UnsetType = UNSET
    quotas: list[str] | UnsetType = UNSET
    join: JoinState | None = None
    negotiate: Negotiate | UnsetType = UNSET
    waits_for: Question | UnsetType = UNSET
    """The question that the task is waiting on. Present only in the status `input_required`."""
    questions: list[Question] | UnsetType = UNSET
    """The task's open questions and signal waits, oldest first. Limited to 1 MiB, or to 64 KiB when the task is part of a list.
    """
    signals_queued: dict[str, int] | UnsetType = UNSET
    """Number of signals, by name, that were sent to the task and have not been received yet."""
    warnings: list[TaskWarning] | UnsetType = UNSET
    cancel_requested: bool | UnsetType = UNSET
    """The task was cancelled while it was suspended, and gets a last attempt to clean up."""
    forked_from: str | UnsetType = UNSET
    failed_on: str | UnsetType = UNSET
    """For a failed or parked task, the agent that reported the failure."""
    awaited_by: dict[str, Any] | UnsetType = UNSET
    """The `task_id`, and the step's `name`, `key` and `n`, of the call that awaited the task. A task of a graph has it once the
    awaited graph has failed or been cancelled. After its end, such a task runs again only through a retry of that caller.
    """
    steps: StepSummary | UnsetType = UNSET
    result: Any = None
    reads: list[str] | UnsetType = UNSET
    writes: list[str] | UnsetType = UNSET
    conflict_policy: ConflictPolicy | UnsetType = UNSET
    resume_over_budget: bool | UnsetType = UNSET
    hold_while_waiting: bool | UnsetType = UNSET
    protect_claims: bool | UnsetType = UNSET
    concurrency: Concurrency | UnsetType = UNSET
    rate_limit: RateLimit | UnsetType = UNSET
    gang: Gang | UnsetType = UNSET
    reuse: str | UnsetType = UNSET
    reused_from: str | UnsetType = UNSET
    """The id of the equal task whose result this task has taken instead of running."""
    awaits_equal: bool | UnsetType = UNSET
    """Present while the task waits for the result of an equal task."""
    clone_id: str | UnsetType = UNSET
    clone_of: str | UnsetType = UNSET
    """The id of the original task, if this task is a clone that runs the same work alongside a slow attempt."""
    fetched_ahead_by: str | UnsetType = UNSET
    """The agent that has prefetched the task and will start it when one of its attempts finishes."""
    checkpoint: Any = UNSET
    excluded_agents: list[str] | UnsetType = UNSET
    children: list[Child] | UnsetType = UNSET
    children_next_cursor: str | UnsetType = UNSET
    """Present when the children take more than 20 MiB. Pass it as `cursor` to get the next ones."""
    events: list[TimelineEvent] | UnsetType = UNSET


class Child(Task, kw_only=True):
    """A child task listed within its parent. After the first 8 MiB of data and results, values over 256 bytes are replaced by
    URLs.
    """

    task_data: Any = UNSET
    task_data_href: str | UnsetType = UNSET
    """The URL of the task, from which its omitted `task_data` can be read."""
    href: str | UnsetType = UNSET
    """The URL of the task's omitted `result`."""


class TimelineEvent(Struct):
    type: str
    at: datetime
    revision: int
    epoch: int
    agent_id: str | None
    reason: str | None
    answered_by: dict[str, str | None] | UnsetType = UNSET
    """The `name` and `token` of the person whose answer made the task ready."""


class TaskList(Struct):
    """A page of tasks. A search takes a limited time, so a page can be short or empty and still have a `next_cursor`.

    `searched_until` is the creation time that the search has reached, if it has a `next_cursor`.
    """

    items: list[Task]
    next_cursor: str | None
    revision: int
    count: int | UnsetType | None = UNSET
    searched_until: str | UnsetType = UNSET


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
    """The id of a conflict. Present if a completion was discarded because keys that the task read have changed."""


class KeptEffect(Struct):
    """An effect that will not run again, although it was recorded after the step from which the task restarts."""

    number: int
    name: str
    key: str
    n: int


class Retried(TaskState):
    """A retried or forked task.

    `kept` (the first 256 kept effects) and `kept_count` are present if the request had `from_step`. The status is `deleted` if
    the idempotency key belongs to a fork that no longer exists.
    """

    status: SubmittedStatus
    kept: list[KeptEffect] | UnsetType = UNSET
    kept_count: int | UnsetType = UNSET


class GraphNode(Struct):
    id: str
    name: str | None
    task_type: str
    status: TaskStatus
    assigned_agent_id: str | None
    progress: float
    started_at: datetime | None
    completed_at: datetime | None
    awaits_signal: bool | UnsetType = UNSET
    """Present if the status is `input_required` and the task waits only for signals."""
    reused_from: str | UnsetType = UNSET
    awaits_equal: bool | UnsetType = UNSET
    failed_on: str | UnsetType = UNSET


class GraphEdge(Struct):
    """A dependency. The task `to` depends on the task `from`."""

    to: str
    from_: str = msgspec.field(name="from")


class Graph(Struct):
    root: str
    nodes: list[GraphNode]
    edges: list[GraphEdge]
    next_cursor: str | UnsetType = UNSET
    """Present when the graph takes more than 20 MiB. Pass it as `cursor` to get further nodes and edges."""


class OpenDependency(Struct):
    task_id: str
    name: str | None
    status: TaskStatus


class Constraint(Struct):
    """A reason why a task cannot run.

    For an agent, `constraint` is one of `status`, `task_type`, `label`, `capability`, `resource` (the agent is too small even
    when idle), `excluded`, `busy`, `failing`, `failed_before` (the task's last attempt waits up to 30 s for an agent on which it
    has not failed), `reserved`, `devices` (its free capacity is spread over several devices) and `too_many_names`
    (docs/concepts/scheduling.md). For a task that is held back, it is one of `pause`, `concurrency`, `rate`,
    `gang`, `budget`, `quota`, `negotiation`, `claim` (another task holds a resource that it reads or writes), `stopping` (a
    revoked attempt still holds that resource), `lock` (another task holds the lock that it is waiting for), `tenant_bytes`
    (the tenant's sessions are too large) and `reuse` (it waits for the result of the equal task `name`).
    """

    constraint: str
    name: str | UnsetType | None = UNSET
    needs: Any = UNSET
    has: Any = UNSET
    agents: int | UnsetType = UNSET
    """Number of agents for which this is the first constraint that fails."""
    task_id: str | UnsetType = UNSET
    status: str | UnsetType = UNSET
    """The status of the task that holds the resource or lock."""
    detail: str | UnsetType = UNSET
    holder: dict[str, str | None] | UnsetType | None = UNSET
    """For a claim, the task that holds it now. `task_id` may be another waiter, which is ahead in the queue."""


class Weighed(Struct):
    """An agent and the terms of its placement score, each from 0 to 1 (docs/concepts/scheduling.md)."""

    agent_id: str
    terms: dict[str, float]


class Decision(Weighed):
    instead_of: Weighed | None
    """The next best agent, or null if no other agent could run the task."""
    note: str | UnsetType = UNSET
    """Lists the possible reasons for the choice. Present only if `instead_of` has the higher score under the current weights."""


class Candidate(Struct):
    agent_id: str | None
    feasible: bool
    lacks: list[Constraint]
    score: float | UnsetType = UNSET
    terms: dict[str, float] | UnsetType = UNSET
    p50_ms: float | UnsetType = UNSET
    """The agent's usual duration for such tasks. Absent until it has been measured, and for a token that has a tenant."""


class AgentCounts(Struct):
    known: int
    feasible: int
    blocked: list[Constraint]


class Predicted(Struct):
    """The task's predicted run time, and the number of finished attempts on which the prediction is based."""

    p50_ms: float | None
    p90_ms: float | None
    samples: int
    level: str | None


class Place(Struct):
    """The task's position among the waiting tasks of its tenant and lane.

    `others` is the number of tasks waiting in other tenants or lanes, some of which may be served first.
    """

    lane: str
    waiting: int
    place: int | UnsetType = UNSET
    others: int | UnsetType = UNSET


class PoolProblem(Struct):
    """The report of a pool that could run the task but cannot start agents. `age_ms` is the time since its latest report."""

    pool: str
    message: str
    age_ms: int


class ReuseState(Struct):
    """What a task has to do with equal tasks. `version` is null if only an ancestor has `reuse`.

    `is_source` says whether equal tasks now take this task's result. If they never can, `no_source` has the reason, and
    `because_of` the task or descendant that has caused it.
    """

    version: str | None
    reused_from: str | None
    waits_for: str | None
    is_source: bool
    no_source: str | None
    because_of: str | None


class Explanation(Struct):
    """Explains a task's status. The scheduler's fields, from `predicted` onward, are null if the task has finished or the leader
    was not consulted.
    """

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
    pool_problems: list[PoolProblem]
    revision: int
    reuse: ReuseState | UnsetType = UNSET


class TaskDeleted(Struct):
    """`evicted` is present for a child with `reuse`. It stays with its job, and later tasks do not take its result."""

    revision: int
    evicted: bool | UnsetType = UNSET


class ResultPart(Struct, kw_only=True):
    """A task's own `result`, or the results of some of its `leaves`. A leaf is null if `nested` has its id, which is then read
    with `of`.
    """

    result: Any | UnsetType = UNSET
    leaves: dict[str, Any] | UnsetType = UNSET
    nested: dict[str, str] | UnsetType = UNSET
    next: int | UnsetType = UNSET
    bytes: int

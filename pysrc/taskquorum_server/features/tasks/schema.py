"""Request bodies of the task endpoints. msgspec decodes and validates them, and OpenAPI is generated from them.

Unknown fields are rejected. User data stays `Raw`: it is checked to be valid JSON but never decoded.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.common.protocol import DAG_TASKS_MAX, WhenBusy
from taskquorum_server._native import GANG_SIZE_MAX, ROUND_MS_MAX, ROUND_MS_MIN
from taskquorum_server.features.conflicts.schema import ConflictPolicy, Patterns
from taskquorum_server.http.field_types import (
    Amount,
    Artefacts,
    Costs,
    Epoch,
    Labels,
    Level,
    MaxCost,
    Milliseconds,
    Moment,
    Name,
    PreviewMark,
    Priority,
    Quotas,
    Resources,
    TaskType,
    Uuid,
    empty_object,
)


class CapabilityNeed(Struct, forbid_unknown_fields=True):
    """A capability that a task needs. `min` is the lowest level that an agent must declare. Without it, the capability is only
    preferred.
    """

    min: Level = 0.0
    weight: Annotated[float, Meta(ge=0, le=1000)] = 1.0


class Requirements(Struct, forbid_unknown_fields=True):
    """The capabilities, resources and labels that an agent must have to run the task."""

    capabilities: Annotated[dict[Name, Level | CapabilityNeed], Meta(max_length=64)] = {}
    resources: Resources = {}
    labels: Labels = {}


class Timeouts(Struct, forbid_unknown_fields=True):
    """A task's timeouts in milliseconds, where 0 means no timeout.

    `queue_ms` limits the time in the status `ready`, `run_ms` one attempt, and `total_ms` the time from submit until the task
    finishes.
    """

    queue_ms: Milliseconds = 0
    run_ms: Milliseconds = 0
    total_ms: Milliseconds = 0


class RetryPolicy(Struct, forbid_unknown_fields=True):
    """A task's retry policy.

    `max_attempts` includes the first attempt. The delay before retry k is `backoff_ms · factor^(k−1)`, up to `max_backoff_ms`.
    The default maximum is one minute or `backoff_ms`, whichever is longer.
    """

    max_attempts: Annotated[int, Meta(ge=1, le=1000)] = 3
    backoff_ms: Milliseconds = 200
    factor: Annotated[float, Meta(ge=1, le=1000)] = 2.0
    max_backoff_ms: Milliseconds | UnsetType = UNSET
    non_retryable: Annotated[list[Name], Meta(max_length=64)] = []


class Concurrency(Struct, forbid_unknown_fields=True):
    """A concurrency limit. The task starts only while fewer than `max` tasks with the same `key` are running."""

    key: Name
    max: Annotated[int, Meta(ge=1, le=(1 << 31) - 1)]


class RateLimit(Struct, forbid_unknown_fields=True):
    """A rate limit. Tasks with the same `key` start at most `per_minute` times a minute, evenly spaced."""

    key: Name
    per_minute: Annotated[int, Meta(ge=1, le=1_000_000)]


class Gang(Struct, forbid_unknown_fields=True):
    """A group of `size` tasks with the same `id` that start together or not at all."""

    id: Name
    size: Annotated[int, Meta(ge=1, le=GANG_SIZE_MAX)]


class Negotiate(Struct, forbid_unknown_fields=True):
    """Makes agents bid for the task before it is assigned (docs/guides/negotiation.md).

    A round ends when all agents have responded, or after `round_ms`. `otherwise` sets what happens if no agent bids.
    """

    about: Literal["deadline", "capability", "writes"]
    round_ms: Annotated[int, Meta(ge=ROUND_MS_MIN, le=ROUND_MS_MAX)] = 2_000
    otherwise: Literal["queue", "fail"] = "queue"


class Decompose(Struct, forbid_unknown_fields=True):
    """Expands the task into a graph with a `strategy`. `args` are the strategy's arguments (docs/guides/graphs.md)."""

    strategy: Literal["template", "dataflow", "map_reduce", "planner"]
    args: Raw = msgspec.field(default_factory=empty_object)


class TaskSubmit(Struct, forbid_unknown_fields=True):
    """One task. With `decompose` it becomes the parent of a graph.

    `max_cost` limits the spending of the task and all its children. It is an amount of money such as `"0.50 USD"`, an integer
    number of millionths, or an object with a limit for each unit (docs/guides/budgets.md).

    With `session`, the task is the next turn of that session. If an earlier turn is unfinished, `when_busy` decides whether the
    task waits, is rejected, cancels the turn that has started, or cancels those that have not (docs/guides/conversations.md).
    """

    task_type: TaskType
    id: Uuid | UnsetType = UNSET
    name: Annotated[str, Meta(max_length=255)] = ""
    task_data: Raw = msgspec.field(default_factory=empty_object)
    priority: Priority | UnsetType = UNSET
    requirements: Requirements | UnsetType = UNSET
    dependencies: Annotated[list[Name], Meta(max_length=DAG_TASKS_MAX)] = []
    on_dependency_failure: Literal["fail", "skip", "run"] = "fail"
    optional: bool = False
    not_before: Moment | UnsetType = UNSET
    deadline: Moment | UnsetType = UNSET
    timeouts: Timeouts | UnsetType = UNSET
    retry: RetryPolicy | UnsetType = UNSET
    idempotent: bool = False
    preemptible: bool = False
    """Whether a much more urgent task may interrupt this one at any point outside an effect.

    Without this option, the task can still be preempted after it has saved a checkpoint, or in the first tenth of its predicted
    duration. A member of a gang is preempted only with this option. No attempt is ever moved inside an effect.
    """
    size_hint: Amount = 0
    expected_ms: Milliseconds = 0
    cost_estimate: Costs = {}
    budget: Name | UnsetType = UNSET
    quotas: Quotas | UnsetType = UNSET
    concurrency: Concurrency | UnsetType = UNSET
    rate_limit: RateLimit | UnsetType = UNSET
    gang: Gang | UnsetType = UNSET
    reads: Patterns = []
    writes: Patterns = []
    conflict_policy: ConflictPolicy | UnsetType = UNSET
    hold_while_waiting: bool = True
    consumes: Artefacts = []
    produces: Artefacts = []
    negotiate: Negotiate | UnsetType = UNSET
    decompose: Decompose | UnsetType = UNSET
    tenant: Name | UnsetType = UNSET
    labels: Labels | UnsetType = UNSET
    idempotency_key: Name | UnsetType = UNSET
    max_cost: MaxCost | UnsetType = UNSET
    session: Name | UnsetType = UNSET
    when_busy: WhenBusy = "queue"
    session_title: str = ""
    """The session's title, if this turn creates the session."""
    resume_over_budget: bool = False
    """Whether a task that has steps resumes if its budget is exhausted by then."""
    reuse: Annotated[str, Meta(max_length=255)] = ""
    """The version of the task's recipe. With it, the task can take the result of an equal task instead of running."""
    protect_claims: bool | UnsetType = UNSET
    """Whether the task keeps its `reads` and `writes` from its start to its end, also between attempts. By default, the cluster's
    settings decide.
    """
    parent_task_id: None = None
    """Only null is accepted. A running task adds children with `expand`."""


class Join(Struct, forbid_unknown_fields=True):
    """Sets how many children must complete for the parent to complete. `count` is used only with the policy `quorum`."""

    policy: Literal["all", "any", "quorum"] = "all"
    count: Annotated[int, Meta(ge=1, le=DAG_TASKS_MAX)] | UnsetType = UNSET


PlanFaults = Annotated[list[Annotated[str, Meta(max_length=1_000)]], Meta(max_length=100)]


class DagSubmit(Struct, forbid_unknown_fields=True):
    """A graph: a parent task and its children, which are accepted or rejected together.

    `priority`, `deadline` and `budget` are also the defaults for the children. Each child gets the graph's `labels` in addition
    to its own, which take precedence. `consumes` lists artefacts that already exist. `max_cost` limits the spending of all tasks
    together.
    """

    tasks: Annotated[list[TaskSubmit], Meta(max_length=DAG_TASKS_MAX)]
    id: Uuid | UnsetType = UNSET
    name: Annotated[str, Meta(max_length=255)] = ""
    task_type: TaskType = "dag"
    join: Join | UnsetType = UNSET
    priority: Priority | UnsetType = UNSET
    labels: Labels | UnsetType = UNSET
    tenant: Name | UnsetType = UNSET
    deadline: Moment | UnsetType = UNSET
    budget: Name | UnsetType = UNSET
    consumes: Artefacts = []
    idempotency_key: Name | UnsetType = UNSET
    max_cost: MaxCost | UnsetType = UNSET
    parent_task_id: None = None
    """Only null is accepted. A running task adds children with `expand`."""
    faults: PlanFaults = []
    """The faults that the sender has found in a model's plan. A graph that has any is refused with them."""


class KeptEffectInDoubt(Struct, forbid_unknown_fields=True):
    """An effect of the caller that a new child may repeat. An empty field matches every effect.

    `digest` stands for the effect's key and inputs. It starts with a prefix that names the SDK, such as `py:`.
    """

    name: Annotated[str, Meta(max_length=255)] = ""
    digest: Annotated[str, Meta(max_length=64)] = ""


KeptEffectsInDoubt = Annotated[list[KeptEffectInDoubt], Meta(max_length=32)]


class ExpandBody(Struct, forbid_unknown_fields=True):
    """Children to add to the task that the attempt (`agent_id`, `epoch`) is running. They are accepted or rejected together.

    Children inherit the task's priority, labels and deadline unless they set their own. `join` replaces the task's join policy,
    which is initially `all`. `consumes` lists artefacts that already exist.
    """

    agent_id: Name
    epoch: Epoch
    tasks: Annotated[list[TaskSubmit], Meta(max_length=DAG_TASKS_MAX)]
    join: Join | UnsetType = UNSET
    consumes: Artefacts = []
    effects_in_doubt: KeptEffectsInDoubt = []
    """The effects that a retry or fork has kept, and that the function has not called again. The children need a decision."""


class HasTasks(Struct):
    """Used to detect whether a submit body is a graph or a single task."""

    tasks: Raw | UnsetType = UNSET


StepNumber = Annotated[int, Meta(ge=1, le=(1 << 32) - 1)]


class CancelBody(Struct, forbid_unknown_fields=True):
    mode: Literal["cooperative", "kill"] = "cooperative"
    grace_ms: Milliseconds = 30_000


class RetryBody(Struct, forbid_unknown_fields=True):
    """Options for retrying a task.

    `task_data` replaces the task's data. `budget` sets new limits for the task's budget, and needs the `operate` scope.
    `from_step` is the `number` of the step from which the task runs again. With `from_step`, completed and cancelled tasks can be
    retried too. `max_cost` replaces the limit of a task that was submitted with one. `result` replaces the result of the step
    `from_step`, whose function then does not run.
    """

    task_data: Raw | UnsetType = UNSET
    result: Raw | UnsetType = UNSET
    budget: Costs = {}
    from_step: StepNumber | UnsetType = UNSET
    max_cost: MaxCost | UnsetType = UNSET
    preview: PreviewMark | None = None


class RescheduleBody(Struct, forbid_unknown_fields=True):
    exclude_agents: Annotated[list[Name], Meta(max_length=64)] = []
    priority: Priority | UnsetType = UNSET
    not_before: Moment | UnsetType = UNSET

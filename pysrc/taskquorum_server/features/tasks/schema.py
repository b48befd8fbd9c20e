"""Shapes of what requests carry: decoded and checked by msgspec, and rendered into OpenAPI.

Every object refuses members it does not know. A user's own JSON stays `Raw`: it is
checked to be JSON, never turned into objects.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.common.protocol import DAG_TASKS_MAX
from taskquorum_server._native import GANG_SIZE_MAX, ROUND_MS_MAX, ROUND_MS_MIN
from taskquorum_server.features.conflicts.schema import ConflictPolicy, Patterns
from taskquorum_server.http.field_types import (
    Amount,
    Artefacts,
    Costs,
    Epoch,
    Labels,
    Level,
    Milliseconds,
    Moment,
    Name,
    Priority,
    Quotas,
    Resources,
    TaskType,
    Uuid,
    empty_object,
)


class CapabilityNeed(Struct, forbid_unknown_fields=True):
    """`min` is a hard minimum of the declared level; without it only a preference."""

    min: Level = 0.0
    weight: Annotated[float, Meta(ge=0, le=1000)] = 1.0


class Requirements(Struct, forbid_unknown_fields=True):
    """What an agent must have to get the task."""

    capabilities: Annotated[dict[Name, Level | CapabilityNeed], Meta(max_length=64)] = {}
    resources: Resources = {}
    labels: Labels = {}


class Timeouts(Struct, forbid_unknown_fields=True):
    """0 is none. In `ready`; of one attempt; from submit to end."""

    queue_ms: Milliseconds = 0
    run_ms: Milliseconds = 0
    total_ms: Milliseconds = 0


class RetryPolicy(Struct, forbid_unknown_fields=True):
    """`max_attempts` counts the first one; the pause before retry k is `backoff_ms · factor^(k−1)`."""

    max_attempts: Annotated[int, Meta(ge=1, le=1000)] = 3
    backoff_ms: Milliseconds = 200
    factor: Annotated[float, Meta(ge=1, le=1000)] = 2.0
    max_backoff_ms: Milliseconds = 60_000
    non_retryable: Annotated[list[Name], Meta(max_length=64)] = []


class Concurrency(Struct, forbid_unknown_fields=True):
    """The task starts only while fewer than its own `max` run with that key."""

    key: Name
    max: Annotated[int, Meta(ge=1, le=(1 << 31) - 1)]


class RateLimit(Struct, forbid_unknown_fields=True):
    """Starts with that key lie a minute / `per_minute` apart."""

    key: Name
    per_minute: Annotated[int, Meta(ge=1, le=1_000_000)]


class Gang(Struct, forbid_unknown_fields=True):
    """`size` tasks with that id start at once or not at all."""

    id: Name
    size: Annotated[int, Meta(ge=1, le=GANG_SIZE_MAX)]


class Negotiate(Struct, forbid_unknown_fields=True):
    """Agents bid for the task before it is assigned (docs/negotiation.md). A round lasts until all have answered, `round_ms` at
    most; `otherwise` says what happens when nobody bids."""

    about: Literal["deadline", "capability", "writes"]
    round_ms: Annotated[int, Meta(ge=ROUND_MS_MIN, le=ROUND_MS_MAX)] = 2_000
    otherwise: Literal["queue", "fail"] = "queue"


class Decompose(Struct, forbid_unknown_fields=True):
    """What makes a graph of the task; `args` are the strategy's (docs/graphs.md)."""

    strategy: Literal["template", "dataflow", "map_reduce", "planner"]
    args: Raw = msgspec.field(default_factory=empty_object)


class TaskSubmit(Struct, forbid_unknown_fields=True):
    """One task. With `decompose` it becomes the parent of a graph."""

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
    consumes: Artefacts = []
    produces: Artefacts = []
    negotiate: Negotiate | UnsetType = UNSET
    decompose: Decompose | UnsetType = UNSET
    tenant: Name | UnsetType = UNSET
    labels: Labels | UnsetType = UNSET
    idempotency_key: Name | UnsetType = UNSET


class Join(Struct, forbid_unknown_fields=True):
    """When the parent is done; `count` belongs to `quorum`."""

    policy: Literal["all", "any", "quorum"] = "all"
    count: Annotated[int, Meta(ge=1, le=DAG_TASKS_MAX)] | UnsetType = UNSET


class DagSubmit(Struct, forbid_unknown_fields=True):
    """A DAG: a parent and its tasks, taken whole or not at all. Priority, labels, deadline and budget are also
    the defaults of tasks that name none; `consumes` names artefacts that are there already."""

    tasks: Annotated[list[TaskSubmit], Meta(min_length=1, max_length=DAG_TASKS_MAX)]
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


class ExpandBody(Struct, forbid_unknown_fields=True):
    """Children for the task that the attempt (agent_id, epoch) works on, taken whole or not at all. What names no
    priority, labels or deadline has the task's; `join` replaces the one it has (`all` at first); `consumes` names
    artefacts that are there already."""

    agent_id: Name
    epoch: Epoch
    tasks: Annotated[list[TaskSubmit], Meta(min_length=1, max_length=DAG_TASKS_MAX)]
    join: Join | UnsetType = UNSET
    consumes: Artefacts = []


class HasTasks(Struct):
    """Tells a DAG from a task."""

    tasks: Raw | UnsetType = UNSET


class CancelBody(Struct, forbid_unknown_fields=True):
    mode: Literal["cooperative", "kill"] = "cooperative"
    grace_ms: Milliseconds = 30_000


class RetryBody(Struct, forbid_unknown_fields=True):
    """`task_data` replaces the task's data. `budget` has new limits for units of its budget, and needs the scope `operate`."""

    task_data: Raw | UnsetType = UNSET
    budget: Costs = {}


class RescheduleBody(Struct, forbid_unknown_fields=True):
    exclude_agents: Annotated[list[Name], Meta(max_length=64)] = []
    priority: Priority | UnsetType = UNSET
    not_before: Moment | UnsetType = UNSET

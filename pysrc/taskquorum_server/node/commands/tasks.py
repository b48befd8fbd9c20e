"""Commands that create and modify tasks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Raw

from taskquorum_server.node.commands.command import Command, Part


class CapabilityNeed(Part):
    min_bp: int = 0
    weight_milli: int = 1000


class Requirements(Part):
    """The requirements that an agent must meet to run a task. If `resources` omits `slots`, the task uses one slot."""

    capabilities: Mapping[str, CapabilityNeed] = {}
    resources: Mapping[str, int] = {}
    labels: Mapping[str, str] = {}


class RetryPolicy(Part):
    max_attempts: int
    backoff_ms: int = 0
    factor_milli: int = 0
    max_backoff_ms: int = 0
    non_retryable: Sequence[str] = []


class Join(Part):
    policy: str = "all"
    count: int = 0


class Concurrency(Part):
    key: str
    max: int


class RateLimit(Part):
    key: str
    per_minute: int


class Gang(Part):
    id: str
    size: int


class StartRules(Part):
    """Conditions that must hold before a task starts, in addition to an agent having free capacity."""

    concurrency: Concurrency | None = None
    rate_limit: RateLimit | None = None
    gang: Gang | None = None


class Negotiate(Part):
    matter: str
    round_ms: int = 0
    unwanted: str = "queue"


class Sharing(Part):
    """The keys, budget and quotas that a task shares with other tasks. `rule` is a conflict policy in the API's format."""

    reads: Sequence[str] = []
    writes: Sequence[str] = []
    rule: Any = None
    budget: str = ""
    quotas: Sequence[str] = []
    negotiate: Negotiate | None = None
    max_cost: Mapping[str, int] = {}


class TaskSpec(Part):
    id: str
    task_type: str
    payload: Raw
    retry: RetryPolicy
    name: str = ""
    parent_id: str = ""
    priority: int = 0
    requirements: Requirements | None = None
    dependencies: Sequence[str] = []
    on_dependency_failure: str = "fail"
    optional: bool = False
    not_before_wall_us: int = 0
    deadline_wall_us: int = 0
    queue_ms: int = 0
    run_ms: int = 0
    total_ms: int = 0
    idempotent: bool = False
    preemptible: bool = False
    size_hint: int = 0
    labels: Mapping[str, str] = {}
    cost_estimate: Mapping[str, int] = {}
    join: Join | None = None
    start: StartRules | None = None
    consumes: Sequence[str] = []
    produces: Sequence[str] = []
    expected_ms: int = 0
    plans: bool = False
    sharing: Sharing | None = None
    predicted_ms: int = 0
    releases_while_waiting: bool = False
    has_priority: bool = False
    has_retry: bool = False


class Turn(Part):
    session: str
    when_busy: str = "queue"


class Submit(Command):
    NAME = "submit"
    tenant: str
    tasks: Sequence[TaskSpec]
    idempotency_key: str = ""
    body_hash: str = ""
    turn: Turn | None = None


class Cancel(Command):
    NAME = "cancel"
    task_id: str
    kill: bool = False
    grace_ms: int = 0


class DeleteTask(Command):
    NAME = "delete_task"
    task_id: str


class DeleteConversation(Command):
    NAME = "delete_conversation"
    tenant: str
    id: str
    create_revision: int = 0


class Reschedule(Command):
    NAME = "reschedule"
    task_id: str
    exclude_agents: Sequence[str] = []
    priority: int | None = None
    not_before_wall_us: int | None = None


class Replacement(Part):
    value: Raw
    generation: int


class Retry(Command):
    NAME = "retry"
    task_id: str
    payload: Raw | None = None
    limits: Mapping[str, int] = {}
    from_step: int = 0
    replacement: Replacement | None = None


class Expand(Command):
    NAME = "expand"
    task_id: str
    epoch: int
    agent_id: str
    tasks: Sequence[TaskSpec]
    join: Join | None = None
    idempotency_key: str = ""
    body_hash: str = ""

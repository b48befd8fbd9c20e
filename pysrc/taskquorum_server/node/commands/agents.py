"""Commands that manage agents and report on the attempts that they run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec import Raw

from taskquorum_server.node.commands.command import Command, Part
from taskquorum_server.node.commands.tasks import Expand, Join, RetryPolicy, Submit, TaskSpec


class TypeDefaults(Part):
    task_type: str
    retry: RetryPolicy | None = None
    run_ms: int = 0


class RegisterAgent(Command):
    NAME = "register_agent"
    agent_id: str
    node_id: str = ""
    capabilities: Mapping[str, int] = {}
    resources: Mapping[str, int] = {}
    labels: Mapping[str, str] = {}
    task_types: Sequence[str] = []
    version: str = ""
    via_node_id: str = ""
    prefetch: int = 0
    process: str = ""
    request: str = ""
    defaults: Sequence[TypeDefaults] = []


class LeaveAgent(Command):
    NAME = "leave_agent"
    agent_id: str


class ResetAgent(Command):
    NAME = "reset_agent"
    agent_id: str


class DrainAgent(Command):
    NAME = "drain_agent"
    agent_id: str
    drain: bool = False


class Start(Command):
    NAME = "start"
    task_id: str
    epoch: int
    agent_id: str


class ConfirmStop(Command):
    NAME = "confirm_stop"
    task_id: str
    epoch: int
    agent_id: str


class LogLine(Part):
    wall_us: int
    level: str
    text: str


class Progress(Command):
    NAME = "progress"
    task_id: str
    epoch: int
    agent_id: str
    progress_bp: int | None = None
    message: str = ""
    checkpoint: Raw | None = None
    log: Sequence[LogLine] = []
    sequence: int = 0
    reads: Mapping[str, int] = {}


class ConversationUpdate(Part):
    state: Raw | None = None
    append: Sequence[Raw] = []
    drop_last: int = 0
    keep_last: int | None = None


class Complete(Command):
    NAME = "complete"
    task_id: str
    epoch: int
    agent_id: str
    result: Raw | None = None
    cost: Mapping[str, int] = {}
    quality_bp: int | None = None
    reads: Mapping[str, int] = {}
    session: ConversationUpdate | None = None


class Plan(Command):
    NAME = "plan"
    complete: Complete
    tasks: Sequence[TaskSpec]
    join: Join | None = None


class Fail(Command):
    NAME = "fail"
    task_id: str
    epoch: int
    agent_id: str
    code: str
    message: str
    retryable: bool = False
    retry_after_ms: int | None = None
    cost: Mapping[str, int] = {}


class Bid(Part):
    task_id: str
    round: int
    cost: int = 0
    start_ms: int = 0
    p90_ms: int = 0
    valid_ms: int = 0
    refusal: str = ""
    cost_nanos: int = 0


class PlaceBids(Command):
    NAME = "place_bids"
    agent_id: str
    agent_epoch: int
    bids: Sequence[Bid]


class OfferDeadline(Command):
    NAME = "offer_deadline"
    task_id: str
    deadline_wall_us: int


Grows = Submit | Expand | Plan
"""Any command that creates tasks."""

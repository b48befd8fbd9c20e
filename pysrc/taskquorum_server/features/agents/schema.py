"""Request bodies that agents use to register, report and poll."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.common.protocol import BATCH_ITEMS_MAX, HELD_MAX
from taskquorum_server.features.conflicts.schema import ReadRevisions
from taskquorum_server.features.sessions.schema import SessionUpdate
from taskquorum_server.features.tasks.schema import RetryPolicy
from taskquorum_server.http.field_types import (
    INTEGER_MAX,
    TEN_YEARS_MS,
    AgentEpoch,
    Amount,
    Costs,
    Epoch,
    Labels,
    Level,
    Milliseconds,
    Moment,
    Name,
    Random128,
    Resources,
    TaskType,
    Text,
    Uuid,
    WaitMs,
    json_null,
)


class TypeDefaults(Struct, forbid_unknown_fields=True):
    """The default retry policy and attempt timeout of a task type. Each applies to the tasks that do not set their own."""

    retry: RetryPolicy | UnsetType = UNSET
    run_ms: Milliseconds = 0


class AgentRegister(Struct, forbid_unknown_fields=True):
    """Registers an agent.

    `capabilities` maps names to levels from 0 to 1. `node_id` is the node that shares the agent's failure domain. `process`
    identifies the registering process: while one process holds the agent id, any other is rejected with `agent_id_in_use`. A
    retry with the same `request` value gets the same response.
    """

    id: Name | UnsetType = UNSET
    node_id: Name | UnsetType = UNSET
    capabilities: Annotated[dict[Name, Level], Meta(max_length=64)] = {}
    resources: Resources = {}
    labels: Labels = {}
    task_types: Annotated[list[TaskType], Meta(max_length=1000)] = []
    version: Annotated[str, Meta(max_length=255)] = ""
    prefetch: Annotated[int, Meta(ge=0, le=1)] = 0
    """Number of tasks that the agent can hold beyond its capacity and start on its own when a running task finishes."""
    process: Random128 | UnsetType = UNSET
    request: Random128 | UnsetType = UNSET
    defaults: Annotated[dict[TaskType, TypeDefaults], Meta(max_length=1000)] = {}
    """The settings that tasks get when they are assigned to this agent, by task type."""


class Held(Struct, forbid_unknown_fields=True):
    task_id: Uuid
    epoch: Epoch


class Load(Struct, forbid_unknown_fields=True):
    """The agent's utilisation, as fractions from 0 to 1."""

    cpu: Level = 0.0
    memory: Level = 0.0
    network: Level = 0.0


class FailureError(Struct, forbid_unknown_fields=True):
    code: Name
    message: Text = ""
    retryable: bool = True
    retry_after_ms: Milliseconds | UnsetType = UNSET


class LogLine(Struct, forbid_unknown_fields=True):
    text: Annotated[str, Meta(max_length=16384)]
    t: Moment | UnsetType = UNSET
    level: Annotated[str, Meta(max_length=16)] = "info"


class TaskFinished(Struct, forbid_unknown_fields=True):
    """The outcome of an attempt. Send `result` with the status `completed`, or `error` with the status `failed`."""

    task_id: Uuid
    epoch: Epoch
    status: Literal["completed", "failed"]
    result: Raw = msgspec.field(default_factory=json_null)
    error: FailureError | UnsetType = UNSET
    cost: Costs = {}
    quality: Level | UnsetType = UNSET
    read_revisions: ReadRevisions = {}
    session: SessionUpdate | UnsetType = UNSET


class TaskProgress(Struct, forbid_unknown_fields=True):
    task_id: Uuid
    epoch: Epoch
    progress: Level | UnsetType = UNSET
    message: Text = ""
    checkpoint: Raw | UnsetType = UNSET
    log: Annotated[list[LogLine], Meta(max_length=1000)] = []
    read_revisions: ReadRevisions = {}
    starts_in_ms: Milliseconds | UnsetType = UNSET
    """Makes `run_ms` count from this long after the report. Send a limit before you load the task's function, and then 0."""


class Bid(Struct, forbid_unknown_fields=True):
    """An agent's response to a call for bids.

    A bid gives the task's `cost`, the delay until it would start (`start_ms`), its 90th-percentile run time (`p90_ms`) and how
    long the bid is valid (`valid_ms`). To decline, set `refuse` to the reason. Declining also returns an awarded task that the
    agent does not hold yet.
    """

    task_id: Uuid
    round: Annotated[int, Meta(ge=1, le=3)]
    cost: Amount | Annotated[float, Meta(ge=0, le=INTEGER_MAX)] = 0
    start_ms: Milliseconds = 0
    p90_ms: Milliseconds | UnsetType = UNSET
    valid_ms: Annotated[int, Meta(ge=1, le=TEN_YEARS_MS)] = 60_000
    refuse: Annotated[str, Meta(min_length=1, max_length=4096)] | UnsetType = UNSET


class PollBody(Struct, forbid_unknown_fields=True):
    """An agent's poll. A poll with a higher `poll_seq` ends the agent's previous poll."""

    agent_epoch: AgentEpoch
    poll_seq: Annotated[int, Meta(ge=0, le=INTEGER_MAX)] = 0
    held: Annotated[list[Held], Meta(max_length=HELD_MAX)] = []
    ahead: Annotated[list[Held], Meta(max_length=1000)] = []
    """Prefetched attempts that have not started yet."""
    load: Load | None = None
    results: Annotated[list[TaskFinished], Meta(max_length=BATCH_ITEMS_MAX)] = []
    progress: Annotated[list[TaskProgress], Meta(max_length=BATCH_ITEMS_MAX)] = []
    bids: Annotated[list[Bid], Meta(max_length=BATCH_ITEMS_MAX)] = []
    max: Annotated[int, Meta(ge=0, le=1000)] = 100
    wait_ms: WaitMs = 0


class HeartbeatBody(Struct, forbid_unknown_fields=True):
    agent_epoch: AgentEpoch
    held: Annotated[list[Held], Meta(max_length=HELD_MAX)] = []
    load: Load | None = None


class StoppedBody(Struct, forbid_unknown_fields=True):
    """Revoked attempts whose functions are no longer running on the agent."""

    attempts: Annotated[list[Held], Meta(min_length=1, max_length=BATCH_ITEMS_MAX)]


class StartBody(Struct, forbid_unknown_fields=True):
    agent_id: Name
    epoch: Epoch


class ProgressBody(Struct, forbid_unknown_fields=True):
    agent_id: Name
    epoch: Epoch
    progress: Level | UnsetType = UNSET
    message: Text = ""
    checkpoint: Raw | UnsetType = UNSET
    log: Annotated[list[LogLine], Meta(max_length=1000)] = []
    read_revisions: ReadRevisions = {}
    """The keys that the attempt had read when it saved `checkpoint`."""


class CompleteBody(Struct, forbid_unknown_fields=True):
    agent_id: Name
    epoch: Epoch
    result: Raw = msgspec.field(default_factory=json_null)
    cost: Costs = {}
    quality: Level | UnsetType = UNSET
    read_revisions: ReadRevisions = {}
    session: SessionUpdate | UnsetType = UNSET


class FailBody(Struct, forbid_unknown_fields=True):
    agent_id: Name
    epoch: Epoch
    error: FailureError
    cost: Costs = {}


class AgentDrainBody(Struct, forbid_unknown_fields=True):
    """A `lasting` drain also holds for later processes with this id, until it is ended. An agent that drains itself in order to
    exit leaves it out.
    """

    lasting: bool = False

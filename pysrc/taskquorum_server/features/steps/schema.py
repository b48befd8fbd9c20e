"""Bodies and answers of the calls on a task's steps (docs/steps.md)."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.common.protocol import BATCH_ITEMS_MAX
from taskquorum_server.features.conflicts.schema import ReadRevisions
from taskquorum_server.features.tasks.schema import TaskSubmit
from taskquorum_server.http.field_types import Amount, Costs, Epoch, Milliseconds, Name, Text, json_null

Count = Annotated[int, Meta(ge=0, le=(1 << 32) - 1)]
StepKey = Annotated[str, Meta(max_length=255)]


class StepError(Struct, forbid_unknown_fields=True):
    code: Name
    message: Text = ""


class StepRecord(Struct, forbid_unknown_fields=True):
    """A step is recognised by `name`, `key` and `n`, how often both came before. `begun` is the intention of an effect.
    `abandoned` records nothing and settles what `round` had taken; its `retry_after_ms` closes the quota."""

    name: Name
    key: StepKey = ""
    n: Count = 0
    status: Literal["completed", "failed", "begun", "sleeping", "abandoned"] = "completed"
    result: Raw = msgspec.field(default_factory=json_null)
    error: StepError | UnsetType = UNSET
    cost: Costs = {}
    round: Count = 0
    sleep_ms: Milliseconds = 0
    retry_after_ms: Milliseconds = 0


class RecordBody(Struct, forbid_unknown_fields=True):
    """All steps are recorded or none; one that is recorded already is passed over. `generation` is that of the task's steps."""

    agent_id: Name
    epoch: Epoch
    steps: Annotated[list[StepRecord], Meta(min_length=1, max_length=BATCH_ITEMS_MAX)]
    generation: Count = 0
    read_revisions: ReadRevisions = {}


class BeginBody(Struct, forbid_unknown_fields=True):
    """Room for one call. Send it again until the answer's `held_back` is null; `round` counts how often it was abandoned."""

    agent_id: Name
    epoch: Epoch
    name: Name
    key: StepKey = ""
    n: Count = 0
    generation: Count = 0
    round: Count = 0
    quota: Name | UnsetType = UNSET
    estimate: Costs = {}


class StepCall(Struct, forbid_unknown_fields=True):
    """`task` has no id and no dependencies; without priority, labels, deadline or budget it has its parent's."""

    name: Name
    task: TaskSubmit
    key: StepKey = ""
    n: Count = 0


class CallBody(Struct, forbid_unknown_fields=True):
    """Children whose ends are recorded as steps. A call that has its step already adds nothing."""

    agent_id: Name
    epoch: Epoch
    calls: Annotated[list[StepCall], Meta(min_length=1, max_length=BATCH_ITEMS_MAX)]
    generation: Count = 0
    read_revisions: ReadRevisions = {}


class AwaitBody(Struct, forbid_unknown_fields=True):
    """The task is ready again when `calls_ended` children have ended in its life, or at `until_cluster_us`; with `needs`, as soon
    as its budget has so much."""

    agent_id: Name
    epoch: Epoch
    calls_ended: Amount = 0
    until_cluster_us: Amount = 0
    needs: Costs = {}
    cost: Costs = {}


class ForgetBody(Struct, forbid_unknown_fields=True):
    """The checkpoint replaces the steps and answers of `generation`, and the next one begins."""

    agent_id: Name
    epoch: Epoch
    generation: Count = 0
    checkpoint: Raw = msgspec.field(default_factory=json_null)


# ---- answers -------------------------------------------------------------------------------------


class StepsChanged(Struct):
    replayed: bool
    """A step of the request had been recorded before: read it."""
    held_back: Literal["quota", "budget"] | None
    """`quota`: ask again after `wait_ms`. `budget`: end the attempt with `needs`."""
    wait_ms: int
    calls_ended: int
    cluster_us: int
    revision: int


class StepShown(Struct):
    """A step that changes its status gets a higher `number`."""

    number: int
    name: str
    key: str
    n: int
    status: Literal["completed", "failed", "begun", "sleeping", "called"]
    epoch: int
    revision: int
    at: datetime
    result: Any = UNSET
    error: StepError | UnsetType = UNSET
    until_cluster_us: int | UnsetType = UNSET
    child_id: str | UnsetType = UNSET
    cost: dict[str, int] | UnsetType = UNSET
    read_revisions: dict[str, int] | UnsetType = UNSET


class StepPage(Struct):
    """What was read before stays true while `generation` and `submit_revision` are the same."""

    generation: int
    submit_revision: int
    calls_ended: int
    cluster_us: int
    items: list[StepShown]
    next_after: int | None

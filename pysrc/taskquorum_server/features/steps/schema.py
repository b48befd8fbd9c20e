"""Request and response schemas for a task's steps (docs/guides/steps.md)."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.common.protocol import BATCH_ITEMS_MAX, MAP_ITEMS_MAX, MAP_WINDOW
from taskquorum_server.features.conflicts.schema import ReadRevisions
from taskquorum_server.features.human_input.answers import Question
from taskquorum_server.features.human_input.schema import QuestionBody
from taskquorum_server.features.tasks.answers import TaskWarning
from taskquorum_server.features.tasks.consequences import AffectedTask
from taskquorum_server.features.tasks.schema import KeptEffectsInDoubt, StepNumber, TaskSubmit
from taskquorum_server.http.field_types import (
    Amount,
    Costs,
    Epoch,
    Milliseconds,
    Moment,
    Name,
    PreviewMark,
    Text,
    Uuid,
    json_null,
)

Count = Annotated[int, Meta(ge=0, le=(1 << 32) - 1)]
StepKey = Annotated[str, Meta(max_length=255)]


EntryKind = Literal["step", "effect", "sleep", "child", "question", "signal"]


class StepError(Struct, forbid_unknown_fields=True):
    """The error of a failed step. `details` is up to 16 KiB of JSON that only the SDK interprets."""

    code: Name
    message: Text = ""
    details: Raw | UnsetType = UNSET


class StepIdentity(Struct, forbid_unknown_fields=True):
    name: Name
    key: StepKey = ""
    n: Count = 0


class EntryFields(Struct, forbid_unknown_fields=True, kw_only=True):
    """Metadata about the call that created a journal entry. Omitted fields keep their stored values."""

    kind: EntryKind | UnsetType = UNSET
    called_after: Count | UnsetType = UNSET
    """The `order` of the last outcome that the task function had seen when it made the call, or 0 if it had seen none."""
    parent: StepIdentity | UnsetType | None = UNSET
    """The enclosing step."""
    notes: Raw | UnsetType = UNSET
    """A JSON object of up to 2 KiB that only the SDK interprets."""


class StepRecord(EntryFields):
    """A record of one step. A step is identified by `name`, `key` and `n`, the number of earlier calls with that name and key.

    The status `begun` records that an effect is about to run, and `open` marks a step that contains other entries. `sleeping`
    needs `sleep_ms` or `until`, and `asked` needs a `question`. `abandoned` records nothing and settles the reservation of
    `round`; its `retry_after_ms` closes the quota for that long. With `advances`, a newly completed entry resets the task's count
    of failed attempts.

    Three statuses modify an existing entry. `cancel` stores `cancelled_after` next to any outcome, and with `cancel_child` also
    cancels an unfinished child task. `reopen` removes an error and a cancellation. `reopen_at_retry` does the same when the task
    is next retried.
    """

    name: Name
    key: StepKey = ""
    n: Count = 0
    status: Literal[
        "completed", "failed", "begun", "sleeping", "abandoned", "open", "asked", "cancel", "reopen", "reopen_at_retry", "defer"
    ] = "completed"
    result: Raw = msgspec.field(default_factory=json_null)
    error: StepError | UnsetType = UNSET
    cost: Costs = {}
    round: Count = 0
    sleep_ms: Milliseconds = 0
    retry_after_ms: Milliseconds = 0
    until: Moment | UnsetType = UNSET
    question: QuestionBody | UnsetType = UNSET
    advances: bool = False
    cancelled_after: Count = 0
    cancel_child: bool = False


class RecordBody(Struct, forbid_unknown_fields=True):
    """Records steps atomically and in order. Steps that are already recorded are skipped.

    `generation` is the current generation of the task's steps. `notes` is a JSON object of up to 8 KiB that replaces the task's
    notes. `sequence` numbers the attempt's requests from 1, and a request whose number is not higher than the last is ignored.
    An attempt that is delivered again must continue above the `last_sequence` of the page of steps.
    """

    agent_id: Name
    epoch: Epoch
    steps: Annotated[list[StepRecord], Meta(max_length=BATCH_ITEMS_MAX)]
    generation: Count = 0
    read_revisions: ReadRevisions = {}
    notes: Raw | UnsetType = UNSET
    warnings: Annotated[list[TaskWarning], Meta(max_length=BATCH_ITEMS_MAX)] = []
    sequence: Amount = 0


class TaskRecords(RecordBody, forbid_unknown_fields=True, kw_only=True):
    task_id: Uuid


class RecordsBody(Struct, forbid_unknown_fields=True):
    """Records up to 1,000 steps of several tasks. Each item is accepted or rejected independently."""

    items: Annotated[list[TaskRecords], Meta(max_length=BATCH_ITEMS_MAX)]


class BeginBody(Struct, forbid_unknown_fields=True):
    """Reserves quota and budget for one step.

    Resend the request until `held_back` in the response is null. `round` is the number of times that the step was abandoned
    before.
    """

    agent_id: Name
    epoch: Epoch
    name: Name
    key: StepKey = ""
    n: Count = 0
    generation: Count = 0
    round: Count = 0
    quota: Name | UnsetType = UNSET
    estimate: Costs = {}
    borrows: bool = False
    """True if the step runs inside another step that holds a slot in the same quota, and so needs no slot of its own."""
    ceiling: Costs = {}
    """The most that the step can cost. It reserves as much of this as the budget allows, and at least `estimate`."""
    enclosing: Costs = {}
    """The amounts reserved by steps that may be waiting for this one. To avoid a deadlock, this step does not wait for them."""
    least_share: Costs = {}
    """The smallest reservation that the step accepts. If it is set, the step does not wait until the budget has room for its
    whole `ceiling`. Instead, the budget is divided equally among this step and the other waiting steps and tasks.
    """
    siblings: Count = 0
    """The number of other steps in this task that also set `least_share`, and that hold or are waiting for a reservation."""
    spared: Costs = {}
    """The amounts to set aside for the task's other steps that are not counted in `siblings`: the total that they have reserved
    or are waiting for. This step and its siblings equally divide what remains of the task's part of the budget.
    """


class CallFields(EntryFields, kw_only=True):
    """The fields of the step that awaits a child task or a graph."""

    name: Name
    key: StepKey = ""
    n: Count = 0
    may_repeat: bool = False
    """True if an earlier attempt may already have started a child for this call. The new child then treats the effects of earlier
    children as possibly done.
    """
    effects_in_doubt: KeptEffectsInDoubt = []
    """The effects that a retry or fork has kept, and that the function has not called again. They are in doubt for the new child
    and its descendants.
    """


class StepCall(CallFields, kw_only=True):
    """A child task to await. `task` cannot have an id or dependencies. It inherits priority, labels, deadline and budget unless
    it sets them.
    """

    task: TaskSubmit


class GraphCall(CallFields, kw_only=True):
    """A graph to await. `graph` has the form of a submitted graph, without ids. It inherits like an awaited child task."""

    graph: Raw


class GraphCallBody(Struct, forbid_unknown_fields=True):
    """Adds a graph whose outcome is recorded as a step. If the graph is invalid, the step fails with `plan_refused` instead."""

    agent_id: Name
    epoch: Epoch
    call: GraphCall
    generation: Count = 0
    read_revisions: ReadRevisions = {}


class MapPage(Struct, forbid_unknown_fields=True):
    """The tasks from the position `first` on, in a list of `size` tasks. `marks` has 16 bytes for each, which identify it within
    the list. `continues` is an earlier map of the task, whose children count for the items with the same marks.
    """

    size: Annotated[int, Meta(ge=1, le=MAP_ITEMS_MAX)]
    first: Count
    marks: bytes
    tasks: Annotated[list[TaskSubmit], Meta(min_length=1, max_length=BATCH_ITEMS_MAX)]
    continues: StepIdentity | UnsetType = UNSET


class MapCall(CallFields, kw_only=True):
    """A long list of child tasks to await with one step."""

    map: MapPage


class MapCallBody(Struct, forbid_unknown_fields=True):
    """Stores the next page of a map. The last page records the step, and the cluster then creates the children."""

    agent_id: Name
    epoch: Epoch
    call: MapCall
    generation: Count = 0
    read_revisions: ReadRevisions = {}


class MapResultsBody(Struct, forbid_unknown_fields=True):
    """Names a map, and the items whose outcomes are wanted by their marks of 16 bytes."""

    step: StepIdentity
    marks: Annotated[bytes, Meta(max_length=16 * MAP_WINDOW)]


class MapChild(Struct):
    """A child that has not completed, or whose result must be read in parts. `status` is null if it does not exist."""

    position: int
    child_id: str
    status: str | None
    error: dict[str, str] | UnsetType = UNSET


class MapResults(Struct):
    """The results for the first marks of a request, up to about 8 MiB. A result is null if `others` lists its position."""

    results: list[Raw]
    others: list[MapChild]
    bytes: int


class CallBody(Struct, forbid_unknown_fields=True):
    """Adds child tasks whose outcomes are recorded as steps. A call whose step already exists adds no new child."""

    agent_id: Name
    epoch: Epoch
    calls: Annotated[list[StepCall], Meta(min_length=1, max_length=BATCH_ITEMS_MAX)]
    generation: Count = 0
    read_revisions: ReadRevisions = {}


class HandBackBody(Struct, forbid_unknown_fields=True):
    """The error with which the task fails if no agent of another version takes it within `wait_ms`."""

    code: Name
    message: Text
    wait_ms: Milliseconds


class AwaitBody(Struct, forbid_unknown_fields=True):
    """Suspends the task until a condition is met.

    The task becomes ready when a total of `calls_ended` of its children have finished, at the time `until_cluster_us`, or when
    its budget can cover `needs`. It is also woken by an answer to an open question, including an answer recorded after
    `seen_number`, the last step number that the agent has read. `notes` replaces the task's notes.
    """

    agent_id: Name
    epoch: Epoch
    calls_ended: Amount = 0
    until_cluster_us: Amount = 0
    needs: Costs = {}
    cost: Costs = {}
    seen_number: Count | UnsetType = UNSET
    notes: Raw | UnsetType = UNSET
    ceiling: Costs = {}
    """If a step is waiting for budget, the most that it can cost. Its estimated cost is in `needs`."""
    least_share: Costs = {}
    """If a step is waiting for budget, the smallest reservation with which it can start. Its estimated cost is in `needs`."""
    hand_back: HandBackBody | UnsetType = UNSET
    """Returns the task to the queue, and excludes the version in the agent's label `taskquorum.version`."""


class ForgetBody(Struct, forbid_unknown_fields=True):
    """Replaces the steps, answers and notes of `generation` with a checkpoint, and starts the next generation.

    `notes` becomes the task's notes.
    """

    agent_id: Name
    epoch: Epoch
    generation: Count = 0
    checkpoint: Raw = msgspec.field(default_factory=json_null)
    notes: Raw | UnsetType = UNSET


class ForkBody(Struct, forbid_unknown_fields=True):
    """The new task keeps the steps that a retry with the same `from_step` would keep. `task_data` replaces the task's data.

    `result` replaces the result of the step `from_step`, whose function then does not run. It can have up to 60 KiB.
    """

    from_step: StepNumber | UnsetType = UNSET
    """Without it, a task with `reuse` that has done nothing but compute runs again from its start."""
    task_data: Raw | UnsetType = UNSET
    result: Raw | UnsetType = UNSET
    preview: PreviewMark | None = None


# ---- responses ----


class StepsChanged(Struct):
    replayed: bool
    """True if a step in the request had already been recorded. Read the stored step to get its outcome."""
    held_back: Literal["quota", "budget", "tenant_bytes"] | None
    """Why the step cannot start yet. For `quota`, retry after `wait_ms`. For `budget`, suspend the task with `needs`.

    After a record, `budget` means that a budget is overdrawn. Begin the next step even if it has no estimate.

    After a record, `tenant_bytes` means that the tenant has no room for further steps, so do not start any.
    """
    wait_ms: int
    calls_ended: int
    cluster_us: int
    last_number: int
    """The number of the task's newest step record."""
    revision: int
    reserved: dict[str, int] | UnsetType = UNSET
    """The amounts that a step with a `ceiling` has reserved."""
    is_share: bool | UnsetType = UNSET
    """True if the step got only a part of the budget, and could have reserved more by waiting."""


class RecordsChanged(Struct):
    items: list[StepsChanged | None]
    """The outcomes in the order of the request. For null, send the item to `POST /tasks/{id}/steps`, which gives the reason."""


class StepShown(Struct):
    """A recorded step.

    It gets a higher `number` each time it changes. Steps recorded by SDKs without the journal have no `kind`.
    """

    number: int
    name: str
    key: str
    n: int
    status: Literal["completed", "failed", "begun", "sleeping", "called", "open", "asked"]
    epoch: int
    revision: int
    at: datetime
    result: Any = UNSET
    error: StepError | UnsetType = UNSET
    arrived_cluster_us: int | UnsetType = UNSET
    """When an answer or a child's outcome arrived. If a sleep was due before, record its end, and then `defer` this step."""
    until_cluster_us: int | UnsetType = UNSET
    child_id: str | UnsetType = UNSET
    map_size: int | UnsetType = UNSET
    """The number of children, if the step stands for a long list of them. Their results are not part of the step."""
    has_links: bool | UnsetType = UNSET
    """True if links replace parts of the child's result, which must then be read in parts."""
    cost: dict[str, int] | UnsetType = UNSET
    read_revisions: dict[str, int] | UnsetType = UNSET
    kind: EntryKind | UnsetType = UNSET
    order: int | UnsetType = UNSET
    """The `number` that the step got when its outcome was recorded. Later changes do not affect it."""
    called_after: int | UnsetType = UNSET
    parent: StepIdentity | UnsetType = UNSET
    notes: dict[str, Any] | UnsetType = UNSET
    cancelled_after: int | UnsetType = UNSET
    reopened: bool | UnsetType = UNSET
    reopens_at_retry: bool | UnsetType = UNSET
    rewound: bool | UnsetType = UNSET
    question: Question | UnsetType = UNSET
    answered_by: dict[str, str | None] | UnsetType = UNSET
    """The `name` and the `token` of whoever has answered the question."""
    timed_out: bool | UnsetType = UNSET
    """True if nobody answered before the deadline, so that the result is the question's `otherwise`."""


class TrackedRead(Struct):
    """A task's latest read of one key."""

    revision: int
    from_number: int
    """The number of the first step that rests on the read."""
    settled_number: int
    """The reads of the key that were recorded up to this step are settled, because the task or a descendant has
    overwritten them. 0 for none.
    """
    is_open: bool
    """Whether a change of the key is still a conflict."""
    is_accepted: bool
    """Whether the key has changed and the task's policy accepts that. A replay then reads the key at `revision`."""


class StepPage(Struct):
    """A page of a task's steps. Pages read earlier remain valid as long as `generation` and `submit_revision` are unchanged."""

    generation: int
    submit_revision: int
    calls_ended: int
    cluster_us: int
    last_number: int
    last_sequence: int
    """The highest `sequence` with which the current attempt has recorded steps, or 0."""
    notes: dict[str, Any]
    failures: int
    """Number of failed attempts that count against `max_attempts`."""
    max_attempts: int
    data_version: int
    """Number of times that a retry or fork changed the task's data while the task had steps."""
    items: list[StepShown]
    next_after: int | None
    warnings: list[TaskWarning] | UnsetType = UNSET
    redacted: bool | UnsetType = UNSET
    """True if the data for replays is left out, because the token has none of the scopes `submit`, `work` and `admin`."""
    replacement: Any = UNSET
    """On the first page, the result that a retry or fork has given to a step. Only the SDK interprets it."""
    version: str | UnsetType = UNSET
    """The version of the agent that recorded the last step."""
    rewound_after: int | UnsetType = UNSET
    """Present after a retry or fork from a step. It is the number of the last step before the checkpoint that the task had
    then, or 0.
    """
    written_revisions: dict[str, int] | UnsetType = UNSET
    """For each key that the task has read and then written, the revision of its last write, or 0 if it deleted the key."""
    reads: dict[str, TrackedRead] | UnsetType = UNSET
    """The keys on which the steps rest."""
    stale_rollbacks: int | UnsetType = UNSET
    """With `reads`, the number of times that a stale read has discarded steps since the last manual retry."""


class PreviewedStep(Struct):
    """A recorded step, and what a retry or fork would do with it.

    The action `verify` applies to an effect that may have happened. It runs again unless its `verify` function or a person
    confirms that it did. With new data, a step is `if_unchanged`: it is kept only if its arguments stay the same.
    """

    number: int
    name: str
    key: str
    n: int
    kind: EntryKind | None
    status: str
    action: Literal["keep", "run_again", "replace", "verify", "if_unchanged"]
    can_replace: bool
    """Whether a retry or fork from this step accepts a `result`."""


class PreviewedTask(Struct):
    """Another task that a retry or fork concerns: a child, a task of a graph, or a dependent.

    With the action `continue`, it keeps its recorded steps and their results. `effects` names those of its effects that may
    happen again. Each is first checked by its `verify` function or a person.
    """

    task_id: str
    task_name: str | None
    task_type: str
    action: Literal["keep", "continue", "run_again", "if_unchanged"]
    effects: list[str]


class Preview(Struct):
    """What a retry or fork would do. The costs and `effects_run_again` include those of `tasks`."""

    steps: list[PreviewedStep]
    kept: int
    run_again: int
    """Number of steps with the action `run_again` or `verify`."""
    effects_run_again: int
    effects_kept: int
    """Number of completed effects from `from_step` onwards. They keep their results."""
    cost_kept: dict[str, int]
    """The recorded cost of the steps that are not paid for again."""
    cost_run_again: dict[str, int]
    cost_if_unchanged: dict[str, int]
    """The recorded cost that is paid again if the new data changes the arguments of those steps."""
    tasks: list[PreviewedTask]
    has_more_tasks: bool
    """True if more than 1,000 tasks are concerned. The totals then cover only those in `tasks`."""
    affected: list[AffectedTask]
    """The tasks that are cancelled or displaced, such as rivals for a claim. It is empty without the `read` scope."""
    affected_count: int
    preview: str | None
    """Send this with the retry or fork. It is null if the token may not act, and during an upgrade of the cluster."""
    revision: int

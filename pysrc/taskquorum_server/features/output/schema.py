"""Request and response schemas for task output. Offsets count UTF-8 bytes from the start of an attempt's output."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Raw, Struct, UnsetType

from taskquorum.common.output import (
    EVENT_BYTES_MAX,
    STEP_CHARACTERS_MAX,
    WRITE_BYTES_MAX,
    WRITE_EVENTS_MAX,
    WRITE_SPANS_MAX,
    WRITES_MAX,
)
from taskquorum_server.http.field_types import Epoch, Uuid

Offset = Annotated[int, Meta(ge=0, le=1 << 52)]


class OutputSpan(Struct, forbid_unknown_fields=True):
    """Attributes the text from `offset` up to the next span to a step.

    `step` is empty for text emitted outside steps. `run` distinguishes several runs of the same step within the attempt.
    """

    offset: Offset
    step: Annotated[str, Meta(max_length=STEP_CHARACTERS_MAX)] = ""
    run: Offset = 0


class OutputEvent(Struct, forbid_unknown_fields=True):
    """An event that lies before the text at `offset`.

    `data` is the text of a JSON object. For a `custom` event it has `kind` and `value`. For a `wait` event it has the `reason`,
    `name` and `step` of a wait, or is empty when the wait is over. A `discard` event withdraws the earlier output of `step`.
    """

    type: Literal["custom", "discard", "wait"]
    offset: Offset
    data: Annotated[str, Meta(max_length=EVENT_BYTES_MAX)] = "{}"
    step: Annotated[str, Meta(max_length=STEP_CHARACTERS_MAX)] = ""
    run: Offset = 0


class OutputWrite(Struct, forbid_unknown_fields=True):
    """A piece of an attempt's output that starts at `offset`.

    `oldest` is the lowest offset from which the agent can resend, and `size` is the number of bytes emitted so far. `last` means
    that the attempt emits no more than `size` bytes.

    Events are numbered from 0. `first_event` is the number of the first item of `events`, `oldest_event` is the lowest number
    from which the agent can resend, and `event_count` is the number of events emitted so far.
    """

    task_id: Uuid
    epoch: Epoch
    offset: Offset
    text: Annotated[str, Meta(max_length=WRITE_BYTES_MAX)]
    oldest: Offset = 0
    size: Offset = 0
    last: bool = False
    spans: Annotated[list[OutputSpan], Meta(max_length=WRITE_SPANS_MAX)] = []
    events: Annotated[list[OutputEvent], Meta(max_length=WRITE_EVENTS_MAX)] = []
    first_event: Offset = 0
    oldest_event: Offset = 0
    event_count: Offset = 0


class OutputBody(Struct, forbid_unknown_fields=True):
    writes: Annotated[list[OutputWrite], Meta(min_length=1, max_length=WRITES_MAX)]


class OutputWritten(Struct):
    """The outcome of one write.

    After `ok`, continue at `offset`, which can be lower than the data already sent if the leader has changed. After `deferred`,
    resend the write in `retry_after_ms`. `stale_epoch` means that the attempt no longer holds the task.
    """

    status: Literal["ok", "deferred", "stale_epoch"]
    offset: int = 0
    retry_after_ms: int = 0
    event_count: int | UnsetType = UNSET
    """The number of the event at which to continue. Present after `ok` if the attempt has emitted events."""


class CustomEvent(Struct):
    """The data of a `custom` event."""

    kind: str = ""
    value: Raw = Raw(b"null")


class StepWait(Struct):
    """The data of a `wait` event. `reason` is empty when no step is waiting."""

    reason: Literal["", "quota", "retry"] = ""
    name: str | None = None
    step: str = ""


class OutputAnswer(Struct):
    """One outcome per write, in the order of the request."""

    items: list[OutputWritten]

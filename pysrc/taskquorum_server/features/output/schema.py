"""Bodies and answers of the calls on a task's output. Offsets count bytes of UTF-8 from the beginning of an attempt's output."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from taskquorum.common.output import WRITE_BYTES_MAX, WRITES_MAX
from taskquorum_server.http.field_types import Epoch, Uuid

Offset = Annotated[int, Meta(ge=0, le=1 << 52)]


class OutputWrite(Struct, forbid_unknown_fields=True):
    """`text` begins at `offset`. The agent can send again from `oldest` on, and has `size` bytes so far; with `last` no more
    follow those."""

    task_id: Uuid
    epoch: Epoch
    offset: Offset
    text: Annotated[str, Meta(max_length=WRITE_BYTES_MAX)]
    oldest: Offset = 0
    size: Offset = 0
    last: bool = False


class OutputBody(Struct, forbid_unknown_fields=True):
    writes: Annotated[list[OutputWrite], Meta(min_length=1, max_length=WRITES_MAX)]


class OutputWritten(Struct):
    """`ok`: go on at `offset`, which after an election is below what was sent. `deferred`: send it again after `retry_after_ms`.
    `stale_epoch`: the attempt does not hold the task."""

    status: Literal["ok", "deferred", "stale_epoch"]
    offset: int = 0
    retry_after_ms: int = 0


class OutputAnswer(Struct):
    """An item for each write, in their order."""

    items: list[OutputWritten]

"""Waiting for many tasks with one request: answered when the last of them has settled, with the results of all.

One task at a time is watched. When it settles, those before it are checked, and most of them have settled meanwhile: a thousand
tasks that end in any order take some seven checks, and no notification for each of the others.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Raw, Struct

from taskquorum.common.ids import uuid_bytes, uuid_text
from taskquorum.common.protocol import BATCH_ITEMS_MAX, STATUSES
from taskquorum_server._http import pack_uuids
from taskquorum_server.auth import tenancy
from taskquorum_server.features.tasks import causes
from taskquorum_server.features.tasks.answers import TaskError
from taskquorum_server.features.tasks.waits import reached
from taskquorum_server.http.call import Call
from taskquorum_server.http.field_types import Uuid, WaitMs
from taskquorum_server.node.node import guarded

TASKS_READ_MAX: Final = 32
"""Results read in one iteration of the event loop."""
ANSWER_BYTES: Final = 4 << 20
"""An answer that has reached so many bytes takes no further task."""


class _WaitBody(Struct, forbid_unknown_fields=True):
    ids: Annotated[list[str], Meta(min_length=1, max_length=BATCH_ITEMS_MAX)]
    wait_ms: WaitMs = 0


class WaitBody(_WaitBody, forbid_unknown_fields=True):
    """Up to `wait_ms` until all have settled: they have ended, or are parked."""

    ids: Annotated[list[Uuid], Meta(min_length=1, max_length=BATCH_ITEMS_MAX)]


class SettledTask(Struct):
    """`result` of a completed task, `error` of any other: `GET /tasks/distributed/{id}` has the rest."""

    id: str
    status: str
    result: Any = None
    error: TaskError | None = None


class Settled(Struct):
    """The tasks that have settled, in the order of `ids`. `left`: how many have not, or did not fit into the answer."""

    items: list[SettledTask]
    unknown: list[str]
    left: int
    revision: int


class _Failed(Struct):
    error: Raw


_decoder: Final = msgspec.json.Decoder(_WaitBody)
_strict: Final = msgspec.json.Decoder(WaitBody)
"""Says what is wrong with an id; `pack_uuids` takes a tenth of its time."""
_failed: Final = msgspec.json.Decoder(_Failed)


class _Waiting:
    """One request, from its first check to its answer. `ids` and `hidden` are tasks by their 16 bytes, `ids` concatenated."""

    def __init__(self, call: Call, ids: bytes, wait_ms: int, hidden: Collection[bytes]) -> None:
        self._call = call
        self._native = call.services.state
        self._ids = ids
        self._hidden = hidden
        self._bytes_unsettled = len(ids)
        self._settled = b""
        """What `Native.unsettled` returned for the tasks behind the unsettled ones."""
        self._wait_ms = wait_ms
        self._unwatch: Callable[[], None] = lambda: None
        self._items: list[bytes] = []
        self._unknown: list[str] = []
        self._count = self._size = self._read = self._revision = 0

    def begin(self) -> None:
        if not self._wait_ms:
            self._read_chunk()
            return
        self._call.request.on_gone = self._end
        self._stop = self._call.call_later(self._wait_ms / 1000, self._answer)
        self._watch_last()

    def _watch_last(self) -> None:
        """Passes over what has settled, then watches the last that has not."""
        self._unwatch()
        while self._bytes_unsettled:
            left, passed = self._native.unsettled(self._ids[: self._bytes_unsettled])
            self._bytes_unsettled, self._settled = 16 * left, passed + self._settled
            if left:
                last = self._ids[self._bytes_unsettled - 16 : self._bytes_unsettled]
                self._unwatch = self._call.services.node.watch_task(last, self._on_change)
                if self._native.unsettled(last)[0]:
                    return
                self._unwatch()
        self._answer()

    def _on_change(self, status: int) -> None:
        if reached(status, None):
            guarded(self._watch_last, self._call.fail)

    def _end(self) -> None:
        self._call.request.on_gone = None
        self._unwatch()
        self._unwatch = lambda: None
        self._stop()

    def _answer(self) -> None:
        self._end()
        self._settled = bytes(self._bytes_unsettled // 16) + self._settled
        self._read_chunk()

    def _read_chunk(self) -> None:
        """Reads a chunk, then yields to the event loop, or answers."""
        end = min(self._read + 16 * TASKS_READ_MAX, len(self._ids))
        while self._read < end and self._size < ANSWER_BYTES:
            ids, count = self._ids[self._read : end], 0
            if not self._hidden:  # Most have completed: those are read together.
                passed = self._settled[self._read // 16 : end // 16]
                revision, count, items = self._native.completed(ids, passed, ANSWER_BYTES - self._size)
            if not count:
                revision, items, count = *self._item(ids[:16]), 1
            self._revision = max(self._revision, revision)
            self._read += 16 * count
            if items:
                self._items.append(items)
                self._size += len(items)
                self._count += count
        if self._read < len(self._ids) and self._size < ANSWER_BYTES:
            self._call.services.loop.call_soon(guarded, self._read_chunk, self._call.fail)
            return
        left = len(self._ids) // 16 - self._count - len(self._unknown)
        items = Raw(b"[%b]" % b",".join(self._items))
        shown = {"items": items, "unknown": self._unknown, "left": left, "revision": self._revision}
        self._call.object(shown, self._revision)

    def _item(self, raw: bytes) -> tuple[int, bytes]:
        """(revision, result of one task; empty while it has not settled). Why a task did not complete is only in the whole
        task."""
        revision, status, result = self._native.task_result(raw)
        if status < 0 or raw in self._hidden:
            self._unknown.append(uuid_text(raw))
            return revision, b""
        if not reached(status, None):
            return revision, b""
        task_id, name = uuid_text(raw).encode(), STATUSES[status]
        if name == "completed":
            return revision, b'{"id":"%b","status":"completed","result":%b}' % (task_id, result or b"null")
        _, text = self._native.task(raw, False, False)
        error = bytes(_failed.decode(causes.with_cause(self._native, text)).error) if text else b"null"
        return revision, b'{"id":"%b","status":"%b","error":%b}' % (task_id, name.encode(), error)


def wait(call: Call) -> None:
    """Answers when all tasks of a list have settled, or the time is over."""
    body = call.decode(_decoder)
    ids = pack_uuids(body.ids)
    if ids is None:
        call.decode(_strict)
        raise AssertionError("two checks of ids differ")

    def begin(hidden: Collection[str]) -> None:
        call.read(_Waiting(call, ids, body.wait_ms, {uuid_bytes(task_id) for task_id in hidden}).begin)

    tenancy.find_hidden_tasks(call, body.ids, begin)

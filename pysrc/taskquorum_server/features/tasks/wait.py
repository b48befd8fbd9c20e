"""Waits for one task or for many tasks without polling.

A wait reads the task's status after it has registered its watch, so that no change is missed.

A wait for many tasks watches only the last one in the list that is not yet finished or parked ("settled"). When that task
settles, the earlier tasks are checked, and most of them have settled by then. A thousand tasks that finish in random order need
about seven checks instead of a notification for each.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import Meta, Raw, Struct

from taskquorum.common.ids import uuid_bytes, uuid_text
from taskquorum.common.protocol import BATCH_ITEMS_MAX, SETTLED_STATUSES, STATUSES
from taskquorum.errors import NotFoundError
from taskquorum_server._http import json_runs, pack_uuids
from taskquorum_server.auth import tenancy
from taskquorum_server.features.tasks import causes
from taskquorum_server.features.tasks.answers import TaskError
from taskquorum_server.http import reads
from taskquorum_server.http.call import LARGE_RESPONSE_BYTES, Call
from taskquorum_server.http.caller import Caller, until
from taskquorum_server.http.field_types import Uuid, WaitMs
from taskquorum_server.node.node import guarded

TASKS_READ_MAX: Final = 32
"""Maximum number of results read in one event loop iteration."""
ANSWER_BYTES: Final = 4 << 20
"""No more tasks are added to a response once it reaches this size."""
CHECKED_BYTES: Final = 1 << 18
"""Number of bytes of results that are read together with the tasks' statuses. Any further results are read in chunks."""
ITEM_BYTES_MIN: Final = len(b'{"id":"","status":"completed","result":0}') + 36
"""Size of a task in the response if its result is as small as possible. The id takes 36 bytes."""


class Timeout:
    """Calls a function after `wait_ms`, or as soon as the node shuts down, so that a waiting client does not delay a restart."""

    def __init__(self, caller: Caller, wait_ms: int, function: Callable[[], None]) -> None:
        self._caller = caller
        self._function = function
        self._cancel = caller.call_later(wait_ms / 1000, function)
        caller.lifetime.streams.add(self)

    def end(self) -> None:
        self.cancel()
        self._cancel = self._caller.call_later(0, self._function)

    def cancel(self) -> None:
        self._caller.lifetime.streams.discard(self)
        self._cancel()


# ---- one task ----


def unknown_task() -> NotFoundError:
    return NotFoundError(
        "the task was not found. Check the id; finished tasks are deleted after the retention period", field="id"
    )


def reached(status: int, until: str | None) -> bool:
    """Returns whether a task with this status needs no more waiting, because it has finished, is parked or has the status
    `until`.
    """
    name = STATUSES[status]
    return name in SETTLED_STATUSES or name == until


async def wait_for_task(caller: Caller, task_id: bytes, wait_ms: int, is_over: Callable[[int], bool]) -> bool:
    """Returns True when `is_over` accepts the task's status, and False if `wait_ms` passes first.

    Raises NotFoundError for an unknown task. The operation is closed if the client disconnects.
    """
    cleanup: list[Callable[[], None]] = []

    def start(then: Callable[[bool], None]) -> None:
        def on_change(status: int) -> None:
            if is_over(status):
                then(True)

        if wait_ms > 0:
            cleanup.append(caller.node.watch_task(task_id, on_change))
        _, status, _ = caller.state.task_status(task_id)
        if status < 0:
            raise unknown_task()
        if (is_done := is_over(status)) or wait_ms <= 0:
            then(is_done)
            return
        caller.on_gone = caller.abandon
        cleanup.append(Timeout(caller, wait_ms, lambda: then(False)).cancel)

    try:
        return bool(await until(start))
    finally:
        caller.on_gone = None
        for stop in cleanup:
            stop()


# ---- many tasks ----


class _WaitBody(Struct, forbid_unknown_fields=True):
    ids: Annotated[list[str], Meta(min_length=1, max_length=BATCH_ITEMS_MAX)]
    wait_ms: WaitMs = 0


class WaitBody(_WaitBody, forbid_unknown_fields=True):
    """Waits up to `wait_ms` until all tasks in `ids` have settled, which means that they have finished or are parked."""

    ids: Annotated[list[Uuid], Meta(min_length=1, max_length=BATCH_ITEMS_MAX)]


class SettledTask(Struct):
    """A settled task, with `result` if it completed and `error` otherwise. `GET /tasks/distributed/{id}` returns the other
    fields.
    """

    id: str
    status: str
    result: Any = None
    error: TaskError | None = None


class Settled(Struct):
    """The settled tasks, in the order of `ids`.

    `left` counts the tasks that have not settled or did not fit into the response.
    """

    items: list[SettledTask]
    unknown: list[str]
    left: int
    revision: int


class _Failed(Struct):
    error: Raw


class _Items(NamedTuple):
    """The response JSON for one or more consecutive tasks of a wait. `text` is empty if the task is unfinished or unknown."""

    revision: int
    text: bytes = b""
    tasks: int = 1
    unknown: str = ""


_decoder: Final = msgspec.json.Decoder(_WaitBody)
_strict: Final = msgspec.json.Decoder(WaitBody)
"""Slower decoder that also validates task ids. It is only used to get a precise error after `pack_uuids`, which is ten times
faster, has found a malformed id.
"""
_failed: Final = msgspec.json.Decoder(_Failed)


class _Waiting:
    """One request that waits for many tasks. `ids` holds the concatenated 16-byte task ids, and `hidden` the ids that the caller
    may not see.
    """

    def __init__(self, call: Call, ids: bytes, wait_ms: int, hidden: Collection[bytes]) -> None:
        self._call = call
        self._native = call.state
        self._ids = ids
        self._hidden = hidden
        self._bytes_unsettled = len(ids)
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
        self._stop = Timeout(self._call, self._wait_ms, self._answer).cancel
        self._watch_last()

    def _watch_last(self) -> None:
        """Finds the last task in the list that is neither finished nor parked, and watches it. Responds if there is none."""
        self._unwatch()
        while True:
            left, completed = self._native.unsettled(self._ids[: self._bytes_unsettled], 0 if self._hidden else CHECKED_BYTES)
            if not left:
                break
            self._bytes_unsettled = 16 * left
            last = self._ids[self._bytes_unsettled - 16 : self._bytes_unsettled]
            self._unwatch = self._call.node.watch_task(last, self._on_change)
            if self._native.unsettled(last, 0)[0]:
                return
            self._unwatch()
        self._end()
        self._add_items([_Items(*completed)])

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
        self._read_chunk()

    def _read_chunk(self) -> None:
        reads.run(self._call, self._next_items, self._add_items)

    def _next_items(self) -> list[_Items]:
        """Reads up to TASKS_READ_MAX more tasks while the response has room. It has no side effects, as `reads.run` requires."""
        read = self._read
        size = self._size
        found = []
        end = min(read + 16 * TASKS_READ_MAX, len(self._ids))
        while read < end and size < ANSWER_BYTES:
            ids = self._ids[read:end]
            count = 0
            if not self._hidden:  # Most tasks have completed, and those can be read in one call.
                revision, text, count = self._native.completed(ids, ANSWER_BYTES - size)
            items = _Items(revision, text, count) if count else self._item(ids[:16])
            found.append(items)
            read += 16 * items.tasks
            size += len(items.text)
        return found

    def _add_items(self, found: list[_Items]) -> None:
        """Adds a chunk of tasks to the response, then schedules the next read or sends the response."""
        for revision, text, tasks, unknown in found:
            self._revision = max(self._revision, revision)
            self._read += 16 * tasks
            if unknown:
                self._unknown.append(unknown)
            if text:
                self._items += map(self._call.shared, _apart(text, tasks))
                self._size += len(text)
                self._count += tasks
        if self._read < len(self._ids) and self._size < ANSWER_BYTES:
            self._call.loop.call_soon(guarded, self._read_chunk, self._call.fail)
            return
        left = len(self._ids) // 16 - self._count - len(self._unknown)
        parts = [part for item in self._items for part in (b",", item)][1:]
        # Free the results now. This object is in a reference cycle, so it lives until the next garbage collection.
        self._items.clear()
        end = b'],"unknown":%b,"left":%d,"revision":%d}' % (msgspec.json.encode(self._unknown), left, self._revision)
        self._call.json_in_parts([b'{"items":[', *parts, end], self._revision)

    def _item(self, raw: bytes) -> _Items:
        """Reads one task. Unless it completed, the whole task is read to get its error."""
        revision, status, result = self._native.task_result(raw)
        if status < 0 or raw in self._hidden:
            return _Items(revision, unknown=uuid_text(raw))
        if not reached(status, None):
            return _Items(revision)
        task_id = uuid_text(raw).encode()
        name = STATUSES[status]
        if name == "completed":
            return _Items(revision, b'{"id":"%b","status":"completed","result":%b}' % (task_id, result or b"null"))
        _, text = self._native.task(raw, False, False)
        error = bytes(_failed.decode(causes.with_cause(self._native, text)).error) if text else b"null"
        return _Items(revision, b'{"id":"%b","status":"%b","error":%b}' % (task_id, name.encode(), error))


def _apart(text: bytes, tasks: int) -> list[bytes]:
    """Splits the JSON of several tasks so that each large result is a separate piece, which other responses can share."""
    if tasks == 1 or len(text) - tasks * ITEM_BYTES_MIN <= LARGE_RESPONSE_BYTES:
        return [text]
    array = b"[%b]" % text
    return [array[start:end] for start, end, _ in json_runs(array, LARGE_RESPONSE_BYTES)]


def wait_for_tasks(call: Call) -> None:
    """Responds when all listed tasks have finished or are parked, or when `wait_ms` has passed."""
    begin_wait(call, lambda ids, wait_ms, hidden: _Waiting(call, ids, wait_ms, hidden).begin())


def begin_wait(call: Call, wait: Callable[[bytes, int, Collection[bytes]], None]) -> None:
    """Decodes a wait request, and calls `wait` once the node is up to date for the read.

    `wait` gets the concatenated task ids, `wait_ms`, and the ids of the tasks that the caller may not see.
    """
    body = call.decode(_decoder)
    ids = pack_uuids(body.ids)
    if ids is None:
        call.decode(_strict)
        raise AssertionError("pack_uuids rejected a task id that the schema accepts. This is a bug; please report it")

    def begin(hidden: Collection[str]) -> None:
        call.read(lambda: wait(ids, body.wait_ms, {uuid_bytes(task_id) for task_id in hidden}))

    tenancy.find_hidden_tasks(call, body.ids, begin)

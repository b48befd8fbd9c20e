"""Streams the current rows of changed tasks, for copies outside the cluster such as the mirror (docs/operations/mirror.md).

An event says that a task changed but does not carry all of its columns. The stream therefore reads each changed task, once per
batch of events, and sends the mirror's columns.

A row is always at least as new as the events before it, and a message's `id` never covers a revision whose rows are still to be
sent. A client that resumes after an `id` therefore misses nothing, but may receive a row twice.
"""

from __future__ import annotations

import itertools
from typing import Final

import msgspec
from msgspec import Raw, Struct

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import GoneError
from taskquorum_server._native import StateReader
from taskquorum_server.features.state.watch import check_reached, first_revision
from taskquorum_server.features.tasks.rows import ForgottenTask, TaskChanges, TaskRow
from taskquorum_server.http.call import SSE, Call
from taskquorum_server.http.current_streams import Needs
from taskquorum_server.http.streams import EventStream

REVISIONS_READ_MAX: Final = 256
ROWS_SENT_MAX: Final = 32
"""Maximum number of tasks per message. They are read in one event loop iteration, at about 10 µs each."""
ROW_BYTES_SENT: Final = 1 << 20
"""No more tasks are added to a message once it reaches this size."""


class _Event(Struct):
    kind: str
    type: str = ""
    id: str = ""
    at: str | None = None
    object: Raw = msgspec.field(default_factory=lambda: Raw(b"{}"))


_events: Final = msgspec.json.Decoder(list[_Event]).decode
_task: Final = msgspec.json.Decoder(TaskRow).decode


class ChangedTasks:
    """One client's position in the stream of changed tasks."""

    def __init__(self, native: StateReader, next_revision: int) -> None:
        self._native = native
        self._next_revision = next_revision
        """The next revision whose events will be read."""
        self._sent = self._complete = next_revision - 1
        """`_sent` is the last message id sent. `_complete` is the last revision whose rows have all been sent."""
        self._pending: dict[str, _Event] = {}

    def read(self) -> tuple[list[bytes], bool]:
        """Returns the next message, if any, and whether more can be read immediately. Raises GoneError if the next revision was
        compacted.
        """
        more = True
        if not self._pending:
            more = self._read_events()
        if not self._pending:
            return [], more
        return [self._read_tasks()], more or bool(self._pending)

    def _read_events(self) -> bool:
        newest, oldest, rows = self._native.events(self._next_revision, REVISIONS_READ_MAX)
        if self._next_revision < oldest:
            raise GoneError(
                f"revisions before {oldest} have been compacted. Read the current state, then watch from its revision",
                oldest=oldest,
                newest=newest,
            )
        for _, events in rows:
            for event in _events(events):
                # Ignore tasks that were deleted after their retention period, because the mirror keeps their rows.
                if event.kind == "task" and event.type != "forgotten":
                    self._pending[event.id] = event
        self._next_revision = rows[-1][0] + 1 if rows else max(self._next_revision, newest + 1)
        if not self._pending:
            self._complete = self._next_revision - 1
        return bool(rows) and self._next_revision <= newest

    def _read_tasks(self) -> bytes:
        items = []
        forgotten = []
        size = 0
        for task_id in list(itertools.islice(self._pending, ROWS_SENT_MAX)):
            event = self._pending.pop(task_id)
            _, text = self._native.task(uuid_bytes(task_id), False, False)
            if text is None:
                forgotten.append(ForgottenTask(task_id, event.at, event.object))
                continue
            task = _task(text)
            items.append(task)
            size += len(bytes(task.task_data))
            if size >= ROW_BYTES_SENT:
                break
        if not self._pending:
            self._complete = self._next_revision - 1
        return self._render(TaskChanges(self._complete, items, forgotten))

    def progress(self) -> bytes:
        """Returns a message with only the stream's position, so that a reconnecting client does not rescan the same revisions."""
        if self._sent >= self._complete:
            return b":\n\n"
        return self._render(TaskChanges(self._complete, [], []))

    def _render(self, message: TaskChanges) -> bytes:
        self._sent = self._complete
        return b"id: %d\ndata: %b\n\n" % (self._complete, msgspec.json.encode(message).replace(b"\n", b" "))


def changes(call: Call) -> None:
    """Streams changed tasks starting at `from_revision` or after `Last-Event-ID`. Without either, only new changes are sent."""

    def begin() -> None:
        next_revision = first_revision(call)
        if call.query.get("consistency") != "local":
            check_reached(call, next_revision)
        changed = ChangedTasks(call.state, next_revision)
        EventStream(call, SSE, changed.read, changed.progress, needs=Needs.CURRENT_DATA).begin()

    # Let this node catch up with the leader first. Otherwise it could send older rows than the client already received from
    # another node.
    call.read(begin)

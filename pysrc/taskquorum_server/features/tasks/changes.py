"""Tasks as they are after each change: what a copy outside the cluster follows (docs/mirror.md).

An event says that a task changed, not what all its columns are now. So the stream reads the tasks that the events name, each once
however many events of a batch name it, and returns the mirror's columns.

What always holds: a row is at least as new as the events before it, and no message's `id` covers a revision of which a row is
still to come. A client that resumes after an `id` misses nothing, and may get a row twice.
"""

from __future__ import annotations

import itertools
from typing import Final

import msgspec
from msgspec import Raw, Struct

from taskquorum.common.ids import uuid_bytes
from taskquorum.errors import GoneError
from taskquorum_server.features.state.watch import check_reached, first_revision
from taskquorum_server.features.tasks.rows import ForgottenTask, TaskChanges, TaskRow
from taskquorum_server.http.call import SSE, Call
from taskquorum_server.http.streams import EventStream
from taskquorum_server.node.protocol import Native

REVISIONS_READ_MAX: Final = 256
ROWS_SENT_MAX: Final = 32
"""Tasks in one message, and so read in one iteration of the event loop: each takes some 10 µs."""
ROW_BYTES_SENT: Final = 1 << 20
"""A message that has reached so many bytes takes no further task."""


class _Event(Struct):
    kind: str
    type: str = ""
    id: str = ""
    at: str | None = None
    object: Raw = msgspec.field(default_factory=lambda: Raw(b"{}"))


_events: Final = msgspec.json.Decoder(list[_Event]).decode
_task: Final = msgspec.json.Decoder(TaskRow).decode


class ChangedTasks:
    """A position in the stream of changes."""

    def __init__(self, native: Native, next_revision: int) -> None:
        self._native = native
        self._next_revision = next_revision
        """The next revision whose events are read."""
        self._sent = self._complete = next_revision - 1
        """The last `id` that was sent, and the last revision of which nothing is left to send."""
        self._pending: dict[str, _Event] = {}

    def read(self) -> tuple[list[bytes], bool]:
        """The next message if there is one, and whether there is more to read at once. Raises GoneError when the next revision
        has been compacted."""
        more = True
        if not self._pending:
            more = self._read_events()
        if not self._pending:
            return [], more
        return [self._read_tasks()], more or bool(self._pending)

    def _read_events(self) -> bool:
        newest, oldest, rows = self._native.events(self._next_revision, REVISIONS_READ_MAX)
        if self._next_revision < oldest:
            raise GoneError(f"revisions before {oldest} have been compacted", oldest=oldest, newest=newest)
        for _, events in rows:
            for event in _events(events):
                # Forgetting changes nothing that a copy shows.
                if event.kind == "task" and event.type != "forgotten":
                    self._pending[event.id] = event
        self._next_revision = rows[-1][0] + 1 if rows else max(self._next_revision, newest + 1)
        if not self._pending:
            self._complete = self._next_revision - 1
        return bool(rows) and self._next_revision <= newest

    def _read_tasks(self) -> bytes:
        items, forgotten, size = [], [], 0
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
        """The position of the stream without changes: a client that reconnects with it does not read them again."""
        if self._sent >= self._complete:
            return b":\n\n"
        return self._render(TaskChanges(self._complete, [], []))

    def _render(self, message: TaskChanges) -> bytes:
        self._sent = self._complete
        return b"id: %d\ndata: %b\n\n" % (self._complete, msgspec.json.encode(message).replace(b"\n", b" "))


def changes(call: Call) -> None:
    """Streams from `from_revision` (included) or after `Last-Event-ID`; without either, from now on."""

    def begin() -> None:
        next_revision = first_revision(call)
        if call.query.get("consistency") != "local":
            check_reached(call, next_revision)
        changed = ChangedTasks(call.services.state, next_revision)
        EventStream(call, SSE, changed.read, changed.progress).begin()

    # A server that is behind the previous one would revert rows.
    call.read(begin)

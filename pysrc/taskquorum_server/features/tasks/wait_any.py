"""Waits until any of several tasks has finished or is parked ("settled"), so that many waits of a client share one request."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from taskquorum.common.ids import uuid_text
from taskquorum.errors import InvalidError
from taskquorum_server.features.tasks import causes
from taskquorum_server.features.tasks.answers import Task
from taskquorum_server.features.tasks.wait import CHECKED_BYTES, Timeout, begin_wait, reached
from taskquorum_server.http import reads
from taskquorum_server.http.call import Call
from taskquorum_server.http.field_types import Uuid, WaitMs
from taskquorum_server.node.node import guarded

IDS_MAX: Final = 100
"""Maximum number of tasks in one request. It is small because all of them are read in one iteration of the event loop."""


class WaitAnyBody(Struct, forbid_unknown_fields=True):
    """Waits up to `wait_ms` until at least one task in `ids` has finished, is parked or is unknown."""

    ids: Annotated[list[Uuid], Meta(min_length=1, max_length=IDS_MAX)]
    wait_ms: WaitMs = 0


class AnySettled(Struct):
    """The tasks that have finished or are parked, as `GET /tasks/distributed/{id}` shows them. If the response would be too
    large, some are left for the next request.
    """

    items: list[Task]
    unknown: list[str]
    revision: int


class _Waiting:
    """A request that waits for any of several tasks. It watches them before it reads their statuses, so no change is missed."""

    def __init__(self, call: Call, ids: bytes, wait_ms: int, hidden: Collection[bytes]) -> None:
        if len(ids) > 16 * IDS_MAX:
            raise InvalidError(f"a request can wait for at most {IDS_MAX} tasks, got {len(ids) // 16}. Split it", field="/ids")
        self._call = call
        self._hidden = hidden
        self._wait_ms = wait_ms
        self._ids = list(dict.fromkeys([ids[at : at + 16] for at in range(0, len(ids), 16)]))
        self._settled: dict[bytes, None] = {}
        self._cleanup: list[Callable[[], None]] = []

    def begin(self) -> None:
        call = self._call
        call.on_gone = self._end
        try:
            for raw in self._ids:
                if raw not in self._hidden and not self._settled:
                    self._cleanup.append(call.node.watch_task(raw, partial(self._on_change, raw)))
                if raw in self._hidden or (status := call.state.task_status(raw)[1]) < 0 or reached(status, None):
                    self._settled[raw] = None
        except BaseException:
            self._end()
            raise
        if self._settled or not self._wait_ms:
            self._answer()
        else:
            self._cleanup.append(Timeout(call, self._wait_ms, self._answer).cancel)

    def _on_change(self, raw: bytes, status: int) -> None:
        if reached(status, None):
            if not self._settled:  # Respond in the next loop iteration, so that tasks that finish together share one response.
                self._cleanup.append(self._call.loop.call_soon(guarded, self._answer, self._call.fail).cancel)
            self._settled[raw] = None

    def _end(self) -> None:
        self._call.on_gone = None
        while self._cleanup:
            self._cleanup.pop()()

    def _answer(self) -> None:
        self._end()
        reads.run(self._call, self._read, lambda found: self._call.json_in_parts(*found))

    def _read(self) -> tuple[list[bytes], int]:
        state = self._call.state
        parts = list[bytes]()
        unknown = []
        size = 0
        for raw in self._settled:
            if size >= CHECKED_BYTES:
                break
            if (task := None if raw in self._hidden else state.task(raw, False, False)[1]) is None:
                unknown.append(uuid_text(raw))
            else:
                parts += b",", causes.with_cause(state, task)
                size += len(task)
        revision = state.task_status(bytes(16))[0]
        end = b'],"unknown":%b,"revision":%d}' % (msgspec.json.encode(unknown), revision)
        return [b'{"items":[', *parts[1:], end], revision


def wait_for_any(call: Call) -> None:
    """Responds when any listed task has finished or is parked, or when `wait_ms` has passed."""
    begin_wait(call, lambda ids, wait_ms, hidden: _Waiting(call, ids, wait_ms, hidden).begin())

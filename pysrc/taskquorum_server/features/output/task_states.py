"""Reads a task's status, questions and result for the clients that follow it. One read is shared by all of those clients.

The node reports changes of a task's status at once. Other changes, such as a question that a running task asks, appear only in
the cluster's events, so those are scanned at short intervals while any task is followed.
"""

from __future__ import annotations

import re
from asyncio import AbstractEventLoop, Future
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Final

import msgspec
from msgspec import Raw

from taskquorum.common.explanation import explanation
from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import API_BASE, PAYLOAD_BYTES_MAX, SETTLED_STATUSES
from taskquorum_server._native import BLOB_REFERENCE, LongRead, limit_reads
from taskquorum_server.features.tasks.wait import unknown_task
from taskquorum_server.http.reads import LOOP_ROWS_MAX
from taskquorum_server.node.node import Node
from taskquorum_server.process.timers import RepeatingTimer

HELD_STATUSES: Final = ("assigned", "running", "cancelling")
SCAN_S: Final = 0.1
SCAN_REVISIONS_MAX: Final = 1_000
"""Number of revisions in a page of events. A scan reads one page, plus one for each thousand followed tasks. If there are more
events, it is cheaper to read every followed task again.
"""
QUESTION_DELAY_S: Final = 0.25
"""A running task's question is sent to clients only after this delay, so that the text that the task emitted before it arrives
first.
"""
_ID: Final = re.compile(rb'"id":"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})"')
_PARENT_ID: Final = re.compile(rb'"parent_task_id":"([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})"')
_NULL: Final = Raw(b"null")


@dataclass(frozen=True, slots=True)
class TaskState:
    """A snapshot of a task's state, for the clients that follow its progress."""

    status: str
    epoch: int
    questions: Mapping[int, Mapping[str, Any] | None]
    """The task's unanswered questions by id. The value is None for a new question that must not be sent yet (see
    QUESTION_DELAY_S).
    """
    wait: Mapping[str, Any] | None
    """The reason why the task is waiting. It is None if an agent holds the task, or if the task has finished or is parked."""
    end: Mapping[str, Any] | None
    """The fields of the stream's final `end` event, except the cost. It is None until the task has finished or is parked."""


class _Question(msgspec.Struct):
    id: int
    name: str
    prompt: str | None
    signal: str | None
    asked_at: str
    deadline: str | None
    schema: Raw = _NULL


class _Steps(msgspec.Struct):
    sleeps_until: str | None = None


class _Task(msgspec.Struct):
    id: str
    status: str
    epoch: int
    result: Raw = _NULL
    error: Raw = _NULL
    questions: list[_Question] = []
    steps: _Steps = msgspec.field(default_factory=_Steps)


class _Cost(msgspec.Struct):
    total: dict[str, int]
    currency: str


_decode_task: Final = msgspec.json.Decoder(_Task).decode
_decode_cost: Final = msgspec.json.Decoder(_Cost).decode


@dataclass(slots=True)
class _Followed:
    wakers: set[Callable[[int], None]] = field(default_factory=set)
    child_wakers: set[Callable[[], None]] = field(default_factory=set)
    state: TaskState | None = None
    first_seen: dict[int, float] = field(default_factory=dict)
    """The time at which each open question was first read."""
    cost: Future[Mapping[str, Any]] | None = None

    def wake(self) -> None:
        for wake in list(self.wakers):
            wake(0)


class TaskStates:
    """The states of the tasks that are followed on this node. Use it only from the event loop's thread."""

    def __init__(self, node: Node, loop: AbstractEventLoop) -> None:
        self._node = node
        self._loop = loop
        self._followed: dict[bytes, _Followed] = {}
        self._has_held_back: set[bytes] = set()
        self._scanned = 0
        self._timer = RepeatingTimer(loop, SCAN_S, self._scan)

    def subscribe(self, task_id: bytes, wake: Callable[[int], None]) -> Callable[[], None]:
        """Calls `wake` soon after each event of the task, until the returned function is called."""
        if not self._timer.is_started:
            self._scanned = self._node.native.task_status(task_id)[0]
            self._timer.start()
        followed = self._followed.setdefault(task_id, _Followed())
        followed.wakers.add(wake)
        # Read the state again, because a reconnecting client may already have seen a newer state than the cached one.
        followed.state = None

        def unsubscribe() -> None:
            followed.wakers.discard(wake)
            if not followed.wakers and self._followed.get(task_id) is followed:
                del self._followed[task_id]
                # Free the task's result now, because a slow stream may keep `followed` alive for a long time.
                followed.state = None

        return unsubscribe

    def subscribe_to_children(self, task_id: bytes, wake: Callable[[], None]) -> Callable[[], None]:
        """Calls `wake` soon after each event of a followed task's children, until the returned function is called."""
        wakers = self._followed[task_id].child_wakers
        wakers.add(wake)
        return lambda: wakers.discard(wake)

    def get(self, task_id: bytes, status: str, epoch: int) -> TaskState | None:
        """Returns the state of a followed task, or None if the task has been deleted. The caller has just read its status."""
        followed = self._followed[task_id]
        if followed.state is None or (followed.state.status, followed.state.epoch) != (status, epoch):
            followed.state = self._read(task_id, followed)
        return followed.state

    def cost(self, task_id: bytes) -> Mapping[str, Any] | None:
        """Returns the total cost of a finished task and its descendants, as fields of the `end` event.

        If there are many descendants, their costs are added up on another thread. This then returns None, and the streams are
        woken when the result is ready.
        """
        followed = self._followed[task_id]
        if followed.cost is None:
            limit_reads(LOOP_ROWS_MAX)
            try:
                return self._read_cost(task_id)
            except LongRead:
                followed.cost = self._loop.run_in_executor(None, self._read_cost, task_id)
                followed.cost.add_done_callback(lambda _: followed.wake())
            finally:
                limit_reads(None)
        return followed.cost.result() if followed.cost.done() else None

    def _read_cost(self, task_id: bytes) -> Mapping[str, Any]:
        if (text := self._node.native.task_cost(task_id)[1]) is None:
            raise unknown_task()
        cost = _decode_cost(text)
        return {"cost": cost.total, "currency": cost.currency}

    def _scan(self) -> None:
        if not self._followed:
            self._timer.stop()
        rows = self._new_events()
        changed, self._has_held_back = self._has_held_back, set()
        if rows is None:
            changed.update(self._followed)
            parents = set(self._followed)
        else:
            changed.update(uuid_bytes(found.decode()) for events in rows for found in _ID.findall(events))
            parents = {uuid_bytes(found.decode()) for events in rows for found in _PARENT_ID.findall(events)}
        for task_id in parents & self._followed.keys():
            for wake in self._followed[task_id].child_wakers:
                wake()
        for task_id in changed:
            if (followed := self._followed.get(task_id)) is not None:
                followed.state = None
                followed.wake()

    def _new_events(self) -> list[bytes] | None:
        """Returns the events of each revision since the last scan, or None if there are too many or some were compacted."""
        found: list[bytes] = []
        for _ in range(1 + len(self._followed) // SCAN_REVISIONS_MAX):
            newest, oldest, rows = self._node.native.events(self._scanned + 1, SCAN_REVISIONS_MAX)
            if oldest > self._scanned + 1:
                break
            found += [events for _, events in rows]
            self._scanned = rows[-1][0] if rows else newest
            has_more = self._scanned < newest and self._node.native.events(self._scanned + 1, 1)[2]
            if not has_more:
                self._scanned = newest
                return found
        self._scanned = newest
        return None

    def _read(self, task_id: bytes, followed: _Followed) -> TaskState | None:
        _, text = self._node.native.task(task_id, False, False)
        if text is None:
            return None
        task = _decode_task(text)
        now = self._loop.time()
        if task.status in SETTLED_STATUSES:
            return TaskState(task.status, task.epoch, {}, None, self._end(task))
        followed.cost = None
        is_held = task.status in HELD_STATUSES
        followed.first_seen = {one.id: followed.first_seen.get(one.id, now) for one in task.questions if one.prompt}
        questions: dict[int, Mapping[str, Any] | None] = {}
        for one in task.questions:
            if one.prompt and is_held and now < followed.first_seen[one.id] + QUESTION_DELAY_S:
                questions[one.id] = None
                self._has_held_back.add(task_id)
            elif one.prompt:
                fields = msgspec.structs.asdict(one)
                questions[one.id] = {"question": fields.pop("id"), **fields}
        return TaskState(task.status, task.epoch, questions, None if is_held else self._wait(task_id, task), None)

    def _wait(self, task_id: bytes, task: _Task) -> dict[str, Any]:
        if task.status == "input_required":
            if any(one.prompt for one in task.questions) or not task.questions:
                return wait_fields("question", "it waits for an answer")
            return wait_fields("signal", f"it waits for the signal {task.questions[0].signal}", name=task.questions[0].signal)
        if task.status == "waiting":
            return wait_fields("children", "it waits for its child tasks to finish")
        if task.status == "blocked":
            return wait_fields("dependencies", "it waits for the tasks that it depends on")
        revision, text = self._node.native.task_placement(task_id)
        placement = None if text is None else msgspec.json.decode(text)
        if task.status == "delayed":
            until = task.steps.sleeps_until or (placement and placement["delayed_until"])
            if task.steps.sleeps_until:
                return wait_fields("sleep", "it is sleeping", until=until)
            if task.error != _NULL:
                return wait_fields("retry", "an attempt has failed, and the task waits to be retried", until=until)
            return wait_fields("delay", "it waits for its start time", until=until)
        if placement is not None and (reasons := explanation(placement, None, revision, datetime.now(UTC))["held_back"]):
            kind = reasons[0]["constraint"]
            name = reasons[0].get("name")
            return wait_fields(kind, f"it is held back by the {kind} {name}" if name else f"it is held back ({kind})", name=name)
        return wait_fields("agent", "it waits for an agent")

    def _end(self, task: _Task) -> dict[str, Any]:
        end = {"status": task.status, "error": _NULL if task.status == "completed" else task.error}
        if len(task.result) > PAYLOAD_BYTES_MAX or BLOB_REFERENCE.encode() in bytes(task.result):
            return end | {"result_href": f"{API_BASE}/tasks/{task.id}/result"}
        return end | {"result": task.result}


def wait_fields(reason: str, detail: str, *, name: str | None = None, step: str = "", until: str | None = None) -> dict[str, Any]:
    """Returns the fields of a `waiting` event."""
    return {"reason": reason, "detail": detail, "name": name, "step": step, "until": until}

"""Handlers that write and watch a task's output, and that follow a task.

Only the attempt that holds the task can write. Anyone who may read the task's logs can watch. Nodes other than the leader forward
both kinds of request.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.output import EVENT_BYTES_MAX, WRITE_BYTES_MAX
from taskquorum.common.protocol import SETTLED_STATUSES, STATUSES
from taskquorum.errors import InvalidError, UnavailableError
from taskquorum_server.features.output.appended import Appended
from taskquorum_server.features.output.cursor import CHUNK_BYTES_MAX, Cursor
from taskquorum_server.features.output.follow_cursor import FollowCursor
from taskquorum_server.features.output.questions_below import QuestionsBelow
from taskquorum_server.features.output.schema import CustomEvent, OutputAnswer, OutputBody, OutputEvent, OutputWrite, StepWait
from taskquorum_server.features.output.service import HELD, STALE, OutputService, TaskFacts
from taskquorum_server.features.output.store import TaskOutput
from taskquorum_server.features.tasks.wait import unknown_task
from taskquorum_server.http import leader_proxy
from taskquorum_server.http.blob_references import shown
from taskquorum_server.http.call import SSE, Call
from taskquorum_server.http.current_streams import Needs
from taskquorum_server.http.streams import EventStream
from taskquorum_server.process.turns import paced

_body: Final = msgspec.json.Decoder(OutputBody)
_SKIPPED_BYTES: Final = 64
"""Output that is skipped without producing a message counts as this many bytes of the chunk size limit. Otherwise, skipping a lot
of output could block the event loop.
"""


def write(call: Call, output: OutputService) -> None:
    """Stores a batch of output writes and returns a separate outcome for each. Writes do not go through the Raft log."""
    if not call.node.is_leader:
        leader_proxy.forward_to_leader(call, keep_alive=True)
        return
    agent_id = call.name("id")
    writes = call.decode(_body).writes
    for position, one in enumerate(writes):
        _check(one, position)
    node = call.node
    term = call.node.term
    take = partial(output.write, call.tenant, agent_id)
    written = [take(one) for one in writes]

    def answer() -> None:
        if not node.is_leader or node.term != term:
            raise UnavailableError(
                "the output was not accepted because this node is no longer the leader. Retry the request",
                code="no_leader",
                retry_after_s=1,
            )
        items = [take(one) if first is STALE else first for one, first in zip(writes, written, strict=True)]
        output.writes_refused += items.count(STALE)
        call.object(OutputAnswer(items))

    if STALE in written or any(one.last for one in writes):
        # The agent never resends a write that was its last or was rejected as stale, so this response must be right. Confirm with
        # a read index first. This node may have lost leadership without noticing, or may not yet have applied an assignment that
        # the agent received from a follower.
        node.await_read_index(answer, call.fail)
    else:
        answer()


def _check(write: OutputWrite, number: int) -> None:
    text = write.text.encode()
    if len(text) > WRITE_BYTES_MAX:
        raise InvalidError(
            f"the text of one write must have at most {WRITE_BYTES_MAX} bytes, got {len(text)}", field=f"/writes/{number}/text"
        )
    before = -1
    for position, span in enumerate(write.spans):
        index = span.offset - write.offset
        if not before < index < len(text) or text[index] & 0xC0 == 0x80:
            detail = (
                "spans must be in ascending order and start at a character boundary within the text, got the offset "
                f"{span.offset}"
            )
            raise InvalidError(detail, field=f"/writes/{number}/spans/{position}/offset")
        before = index
    if not write.events:
        return
    for position, event in enumerate(paced(write.events)):
        _check_event(event, f"/writes/{number}/events/{position}/data")


def _check_event(event: OutputEvent, field: str) -> None:
    if len(data := event.data.encode()) > EVENT_BYTES_MAX:
        raise InvalidError(f"the data of an event must have at most {EVENT_BYTES_MAX} bytes, got {len(data)}", field=field)
    try:
        msgspec.json.decode(data, type=CustomEvent if event.type == "custom" else StepWait)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidError(f"the data does not fit an event of the type {event.type}: {error}", field=field) from None


def watch(call: Call, output: OutputService) -> None:
    """Streams a task's retained output, or the output after `Last-Event-ID`, until the task has settled.

    The last event is `end`.
    """
    task_id = call.task_id()
    cursor = Cursor.after(call.request.headers.get("last-event-id"))
    _stream(
        call, output, task_id, cursor, "Last-Event-ID", lambda facts: _Watcher(call, output, uuid_bytes(task_id), facts, cursor)
    )


def follow(call: Call, output: OutputService) -> None:
    """Streams a task's text, custom events, questions and waits, and finally its result, as server-sent events.

    The stream resumes after `Last-Event-ID`, or else after `after`. The last event is `end`.
    """
    task_id = call.task_id()
    header = call.request.headers.get("last-event-id")
    field = "Last-Event-ID" if header else "after"
    cursor = FollowCursor.resuming(header or call.query.get("after"), field)
    cursor.root_id = task_id if call.query.get("descendants") else ""

    def follower(facts: TaskFacts) -> _Follower:
        if cursor.starts_now:
            cursor.skip_output(output.store.task(uuid_bytes(task_id)), facts.attempts, STATUSES.index(facts.status) in HELD)
        return _Follower(call, output, uuid_bytes(task_id), facts, cursor)

    _stream(call, output, task_id, cursor, field, follower)


def _stream(
    call: Call, output: OutputService, task_id: str, cursor: Cursor, field: str, watcher: Callable[[TaskFacts], _Watcher]
) -> None:
    """Starts an output stream if this node is the leader, and otherwise relays the stream from the leader.

    `field` is the header or parameter that gave the start position. It is used in error messages.
    """

    def begin() -> None:
        facts = output.facts(uuid_bytes(task_id))
        if facts is None or call.tenant not in (None, facts.tenant):
            raise unknown_task()
        if cursor.attempt > facts.attempts + 1:
            raise InvalidError(
                f"{field} refers to attempt {cursor.attempt}, but the task has had only {facts.attempts} attempts. "
                f"Reconnect without the {'parameter' if field == 'after' else 'header'}",
                field=field,
            )
        if call.node.is_leader:
            output.note_caught_up()
            watcher(facts).begin()
        else:
            leader_proxy.relay_from_leader(call, lambda stream: output.add_stream(stream, facts.tenant), output.remove_stream)

    call.read(begin)


class _Watcher:
    """Streams a task's output to one client. It runs on the leader.

    Nothing is queued per client. If a client is so slow that its next text has been evicted, it receives a gap message instead.
    """

    def __init__(self, call: Call, output: OutputService, task_id: bytes, facts: TaskFacts, cursor: Cursor) -> None:
        self._node = call.node
        self._term = call.node.term
        self._output = output
        self._task_id = task_id
        self._facts = facts
        self._cursor = cursor
        self._first = [cursor.position()]
        self._stream: EventStream = EventStream(
            call,
            SSE,
            self._read,
            ended=lambda: self._output.remove_stream(self._stream),
            subscribe=self._subscribe,
            needs=Needs.SAME_LEADER,
        )

    def begin(self) -> None:
        self._output.add_stream(self._stream, self._facts.tenant)
        self._stream.begin()

    def _subscribe(self, wake: Callable[[int], None]) -> Callable[[], None]:
        return self._output.subscribe(self._task_id, wake, self._on_output)

    def _on_output(self, appended: Appended | None) -> None:
        self._stream.pump()

    def _read(self) -> tuple[list[bytes], bool]:
        if not self._node.is_leader or self._node.term != self._term:
            self._stream.end()  # Another node is now the leader and has the rest of the output.
            return [], False
        facts = self._current_facts()
        task = self._output.store.task(self._task_id)
        if task is not None and (task.tenant, task.created_at) != (facts.tenant, facts.created_at):
            task = None
        messages, self._first = self._first, []
        return self._read_task(task, messages)

    def _read_task(self, task: TaskOutput | None, messages: list[bytes]) -> tuple[list[bytes], bool]:
        if not self._read_output(task, messages):
            return messages, True
        if self._facts.status not in SETTLED_STATUSES:
            return messages, False
        self._stream.end(*messages, self._cursor.end(self._facts.status))
        return [], False

    def _read_output(self, task: TaskOutput | None, messages: list[bytes]) -> bool:
        """Appends output messages up to CHUNK_BYTES_MAX. Returns True if no more output is available for now."""
        ended = self._facts.attempts - (STATUSES.index(self._facts.status) in HELD)
        size = 0
        while (message := self._cursor.advance(task, ended, self._sent_nothing)) is not None:
            if message:
                messages.append(message)
            size += len(message) or _SKIPPED_BYTES
            if size >= CHUNK_BYTES_MAX:
                return False
        return True

    def _current_facts(self) -> TaskFacts:
        """Returns the task's current status and attempts. Raises NotFoundError if retention has deleted the task."""
        status, epoch = self._output.status(self._task_id)
        if status < 0 or (STATUSES[status], epoch) != (self._facts.status, self._facts.epoch):
            facts = self._output.facts(self._task_id)
            if facts is None or (facts.tenant, facts.created_at) != (self._facts.tenant, self._facts.created_at):
                raise unknown_task()
            self._facts = facts
        return self._facts

    def _sent_nothing(self, attempt: int) -> bool:
        """Returns whether an attempt that is missing from the output store certainly wrote no output.

        That is certain if the attempt was assigned after this node became the leader and after the store last dropped a task. Any
        output would then still be stored. If the task's history no longer includes the assignment, an earlier event is used
        instead, which may report a gap unnecessarily.
        """
        events = self._output.timeline(self._task_id)
        assigned = [event.revision for event in events if event.type == "assigned"]
        index = len(assigned) - 1 - (self._facts.attempts - attempt)
        return bool(events) and (assigned[index] if index >= 0 else events[0].revision) > self._output.store.complete_after


class _Follower(_Watcher):
    """Streams a task's output to one client, together with the task's questions, waits and result. It runs on the leader."""

    _cursor: FollowCursor
    _below: QuestionsBelow | None = None

    def _subscribe(self, wake: Callable[[int], None]) -> Callable[[], None]:
        ends = [super()._subscribe(wake), self._output.states.subscribe(self._task_id, wake)]
        if root_id := self._cursor.root_id:
            self._below = QuestionsBelow(
                self._node.native, asyncio.get_running_loop(), self._facts.tenant, root_id, wake, self._output.repeating_searches
            )
            ends.append(self._output.states.subscribe_to_children(self._task_id, self._below.on_child_event))
            ends.append(self._below.close)

        def unsubscribe() -> None:
            for end in ends:
                end()

        return unsubscribe

    def _on_output(self, appended: Appended | None) -> None:
        may_push = self._stream.is_caught_up and self._node.term == self._term
        if appended is not None and may_push and (message := self._cursor.continue_text(appended)) is not None:
            self._stream.push(message)
        else:
            self._stream.pump()

    def _read_task(self, task: TaskOutput | None, messages: list[bytes]) -> tuple[list[bytes], bool]:
        if (state := self._output.states.get(self._task_id, self._facts.status, self._facts.epoch)) is None:
            raise unknown_task()
        if (state.status, state.epoch) != (self._facts.status, self._facts.epoch):
            return messages, True  # The task changed since its status was read, so ask to be called again.
        if self._below is not None and state.end is None:
            if self._below.questions is None:
                return messages, False
            if self._below.questions:
                state = dataclasses.replace(state, questions={**state.questions, **self._below.questions})
        messages += self._cursor.before_output(state, task)
        if not self._read_output(task, messages):
            return messages, True
        messages += self._cursor.after_output(state, task)
        if state.end is None or (cost := self._output.states.cost(self._task_id)) is None:
            return messages, False
        messages.append(self._cursor.last({**state.end, **cost}))
        self._stream.end(*(shown(message, {}) for message in messages))
        return [], False

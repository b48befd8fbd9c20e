"""A task's output: written by the attempt that holds it, watched by anybody who may read its logs. Other nodes than the leader
pass both on."""

from __future__ import annotations

from functools import partial
from typing import Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.output import WRITE_BYTES_MAX
from taskquorum.common.protocol import SETTLED_STATUSES, STATUSES
from taskquorum.errors import InvalidError, UnavailableError
from taskquorum_server.features.output.cursor import CHUNK_BYTES_MAX, Cursor
from taskquorum_server.features.output.schema import OutputAnswer, OutputBody
from taskquorum_server.features.output.service import HELD, STALE, TaskFacts
from taskquorum_server.features.tasks.waits import unknown_task
from taskquorum_server.http import leader_proxy
from taskquorum_server.http.call import SSE, Call
from taskquorum_server.http.streams import EventStream

_body: Final = msgspec.json.Decoder(OutputBody)


def write(call: Call) -> None:
    """Each write is answered by itself; none is a command."""
    if not call.services.node.is_leader:
        leader_proxy.forward_to_leader(call, keep_alive=True)
        return
    agent_id, writes = call.name("id"), call.decode(_body).writes
    for position, one in enumerate(writes):
        if len(one.text.encode()) > WRITE_BYTES_MAX:
            raise InvalidError(f"at most {WRITE_BYTES_MAX} bytes", field=f"/writes/{position}/text")
    node, term = call.services.node, call.services.node.term
    take = partial(call.services.output.write, call.tenant, agent_id)
    written = [take(one) for one in writes]

    def answer() -> None:
        if not node.is_leader or node.term != term:
            raise UnavailableError("this node no longer leads", code="no_leader", retry_after_s=1)
        items = [take(one) if first is STALE else first for one, first in zip(writes, written, strict=True)]
        call.services.output.writes_refused += items.count(STALE)
        call.object(OutputAnswer(items))

    if STALE in written or any(one.last for one in writes):
        # Nothing is sent again after either answer. A deposed leader may not know yet that it is; and one that leads may not
        # have applied the task yet, which the agent has from a follower.
        node.await_read_index(answer, call.fail)
    else:
        answer()


def watch(call: Call) -> None:
    """Streams what is kept, or what follows `Last-Event-ID`, until the task has settled; the last event is `end`."""
    task_id, cursor = call.task_id(), Cursor.after(call.request.headers.get("last-event-id"))
    output = call.services.output

    def begin() -> None:
        facts = output.facts(uuid_bytes(task_id))
        if facts is None or call.tenant not in (None, facts.tenant):
            raise unknown_task()
        if cursor.attempt > facts.attempts + 1:
            raise InvalidError(f"the task has had {facts.attempts} attempts", field="Last-Event-ID")
        if call.services.node.is_leader:
            output.note_caught_up()
            _Watcher(call, uuid_bytes(task_id), facts, cursor).begin()
        else:
            leader_proxy.relay_from_leader(call, lambda stream: output.add_stream(stream, facts.tenant), output.remove_stream)

    call.read(begin)


class _Watcher:
    """One stream at the leader. It has a position and no queue: a slow one falls behind what is kept, and gets a gap."""

    def __init__(self, call: Call, task_id: bytes, facts: TaskFacts, cursor: Cursor) -> None:
        self._node, self._term = call.services.node, call.services.node.term
        self._state = call.services.state
        self._output = call.services.output
        self._task_id = task_id
        self._facts = facts
        self._cursor = cursor
        self._first = [cursor.position()]
        self._stream: EventStream = EventStream(
            call,
            SSE,
            self._read,
            ended=lambda: self._output.remove_stream(self._stream),
            subscribe=lambda wake: self._output.subscribe(task_id, wake),
        )

    def begin(self) -> None:
        self._output.add_stream(self._stream, self._facts.tenant)
        self._stream.begin()

    def _read(self) -> tuple[list[bytes], bool]:
        if not self._node.is_leader or self._node.term != self._term:
            self._stream.end()  # The state goes on under another leader, which has the rest of the output.
            return [], False
        facts = self._current_facts()
        task = self._output.store.task(self._task_id)
        if task is not None and (task.tenant, task.created_at) != (facts.tenant, facts.created_at):
            task = None
        ended = facts.attempts - (STATUSES.index(facts.status) in HELD)
        messages, self._first, size = self._first, [], 0
        while (message := self._cursor.advance(task, ended, self._sent_nothing)) is not None:
            messages.append(message)
            size += len(message)
            if size >= CHUNK_BYTES_MAX:
                return messages, True
        if facts.status not in SETTLED_STATUSES:
            return messages, False
        self._stream.end(b"".join([*messages, self._cursor.end(facts.status)]))
        return [], False

    def _current_facts(self) -> TaskFacts:
        """Raises NotFoundError when retention has deleted the task."""
        _, status, epoch = self._state.task_status(self._task_id)
        if status < 0 or (STATUSES[status], epoch) != (self._facts.status, self._facts.epoch):
            facts = self._output.facts(self._task_id)
            if facts is None or (facts.tenant, facts.created_at) != (self._facts.tenant, self._facts.created_at):
                raise unknown_task()
            self._facts = facts
        return self._facts

    def _sent_nothing(self, attempt: int) -> bool:
        """Whether the attempt was assigned while this node led and had forgotten nothing. Where the timeline has lost
        assignments an earlier event stands in, which errs towards a gap."""
        events = self._output.timeline(self._task_id)
        assigned = [event.revision for event in events if event.type == "assigned"]
        index = len(assigned) - 1 - (self._facts.attempts - attempt)
        return bool(events) and (assigned[index] if index >= 0 else events[0].revision) > self._output.store.complete_after

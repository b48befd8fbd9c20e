"""Accepts output writes on one node and wakes their watchers. Use it only from the event loop's thread.

Invariants:
* A write is accepted only while this node's state shows that its attempt holds the task. Watchers read the same state, so no
  output is written after a stream has ended.
* A stream never outlives the Raft term in which it started.
"""

from __future__ import annotations

import math
from asyncio import AbstractEventLoop
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

import msgspec

from taskquorum.common.output import NO_STEP, REPLAYED, Event, Run
from taskquorum.common.protocol import STATUSES
from taskquorum.errors import BusyError
from taskquorum_server.features.output.appended import Appended, text_event
from taskquorum_server.features.output.cursor import CHUNK_BYTES_MAX
from taskquorum_server.features.output.questions_below import QuestionsBelow
from taskquorum_server.features.output.schema import OutputWrite, OutputWritten
from taskquorum_server.features.output.store import AttemptOutput, OutputStore, TaskOutput
from taskquorum_server.features.output.task_states import HELD_STATUSES, TaskStates
from taskquorum_server.http.current_streams import Endable
from taskquorum_server.node.node import Node
from taskquorum_server.process.client_limits import StreamLimits
from taskquorum_server.process.timers import RepeatingTimer

HELD: Final = frozenset(map(STATUSES.index, HELD_STATUSES))
EARLY_MS: Final = 20
"""Retry delay for a write that arrives before this node has applied the attempt's assignment, as happens with prefetched tasks.
"""
TERM_CHECK_S: Final = 0.5
STALE: Final = OutputWritten("stale_epoch")


class TaskFacts(msgspec.Struct):
    """The fields of a task that output streaming needs."""

    tenant: str
    created_at: str
    status: str
    epoch: int
    attempts: int


class TimelineEvent(msgspec.Struct):
    type: str
    at: str
    revision: int


class _Holder(msgspec.Struct):
    epoch: int
    agent_id: str | None


@dataclass(slots=True, eq=False)
class _Watched:
    """A task that has watchers."""

    readers: set[Callable[[Appended | None], None]] = field(default_factory=set)
    status: tuple[int, int] | None = None
    """The task's status and epoch, from the last read until its next change."""
    writer: tuple[TaskOutput, int, AttemptOutput] | None = None
    """The attempt that is known to hold the task until that change, with its number."""


_decode_facts: Final = msgspec.json.Decoder(TaskFacts).decode
_decode_timeline: Final = msgspec.json.Decoder(list[TimelineEvent]).decode
_decode_holder: Final = msgspec.json.Decoder(_Holder).decode


def _run(step: str, start: int) -> Run:
    return Run(step, start) if step or (step, start) == REPLAYED else NO_STEP


def _is_from(write: OutputWrite, run: Run) -> bool:
    if not write.spans:
        return run == NO_STEP
    span = write.spans[0]
    return span.offset == write.offset and (span.step, span.run) == run


class OutputService:
    """The output store and streams of one node. Only the leader's store receives writes, but every node limits its streams."""

    def __init__(self, node: Node, loop: AbstractEventLoop, limits: StreamLimits) -> None:
        self._limits = limits
        self.store = OutputStore()
        self._node = node
        self._loop = loop
        self.states = TaskStates(node, loop)
        self.repeating_searches: set[QuestionsBelow] = set()
        self._watched: dict[bytes, _Watched] = {}
        self._written: dict[_Watched, Appended | None] = {}
        """Tasks with new output. Their watchers are woken once, at the end of the current event loop iteration."""
        self._is_waking = False
        self._streams: dict[Endable, tuple[str, tuple[str | None, int]]] = {}
        """The open streams, each with its tenant and with the leader and term under which it started."""
        self._leaderships: set[tuple[str | None, int]] = set()
        """The leaders and terms under which the open streams may have started."""
        self._tenant_streams: Counter[str] = Counter()
        self._timer = RepeatingTimer(loop, TERM_CHECK_S, self._check_term)
        self.writes_refused = self._deferred = 0

    def counters(self) -> dict[str, int]:
        return {
            "output_bytes": self.store.bytes,
            "output_bytes_received": self.store.bytes_received,
            "output_bytes_evicted": self.store.bytes_evicted,
            "output_writes_refused": self.writes_refused,
            "output_writes_deferred": self._deferred,
            "output_watchers": len(self._streams),
        }

    def on_elected(self) -> None:
        """Records that output may be missing after this node was elected, because running attempts sent their earlier output to
        the previous leader.
        """
        self.store.complete_after = math.inf
        if self._node.term == 1:  # The first leader has no predecessor.
            self.note_caught_up()
        else:
            # A failed read index can be ignored, because `note_caught_up` is also called whenever a client opens an output
            # stream.
            self._node.await_read_index(self.note_caught_up, lambda _: None)

    def note_caught_up(self) -> None:
        """Records that this node is the leader and has applied every entry that earlier leaders committed."""
        if self.store.complete_after == math.inf:
            self.store.complete_after = self._node.native.task_status(bytes(16))[0]

    def facts(self, task_id: bytes) -> TaskFacts | None:
        """Returns a task's tenant, creation time, status, epoch and number of attempts.

        This reads the whole task including its data, so call it once per attempt and not for every write.
        """
        _, text = self._node.native.task(task_id, False, False)
        return None if text is None else _decode_facts(text)

    def timeline(self, task_id: bytes) -> list[TimelineEvent]:
        """Returns the task's events, starting with its submit. The list is empty for an unknown task."""
        return _decode_timeline(self._node.native.task_events(task_id)[1] or b"[]")

    # ---- writes ---------------------------------------------------------------------------------

    def write(self, tenant: str | None, agent_id: str, write: OutputWrite) -> OutputWritten:
        """Stores one write. `tenant` is the caller's tenant, or None for all. Another tenant's task is treated as nonexistent."""
        task_id = bytes.fromhex(write.task_id.replace("-", ""))
        watched = self._watched.get(task_id)
        if watched is not None and (written := self._extend(watched, tenant, agent_id, write)) is not None:
            return written
        checked = self._checked(task_id, agent_id, write)
        status, epoch = self.status(task_id)
        owner = self._node.native.task_budget(task_id)[0] if checked is None else checked.tenant
        is_visible = status >= 0 and tenant in (None, owner)
        if is_visible and write.epoch > epoch:
            return self._defer(EARLY_MS)
        if not is_visible or status not in HELD or write.epoch != epoch:
            return STALE
        task = checked or self._check(task_id, agent_id, write)
        if task is None:
            return STALE
        number, attempt = next(reversed(task.attempts.items()))
        now = self._loop.time()
        if write.size > attempt.size or write.last:  # A request that arrives out of order must not shrink the size.
            attempt.size = max(attempt.size, write.size)
            attempt.is_final = write.last
        attempt.event_count = max(attempt.event_count, write.event_count)
        tail = attempt.tail
        continues = write.offset <= max(tail.end, write.oldest) and write.first_event <= max(tail.events.end, write.oldest_event)
        if continues and (write.text or write.events or write.first_event > tail.events.end):
            if wait_s := self.store.wait_s(task, now):
                return self._defer(math.ceil(wait_s * 1000))
            spans = [(span.offset, _run(span.step, span.run)) for span in write.spans]
            events = [Event(one.type, one.data.encode(), one.offset, _run(one.step, one.run)) for one in write.events]
            self.store.write(task, attempt, write.offset, write.text.encode(), now, spans, write.first_event, events)
        if watched is not None:
            watched.writer = (task, number, attempt)
            self._announce(watched, None)
        return OutputWritten("ok", tail.end, event_count=tail.events.end if write.event_count else msgspec.UNSET)

    def _extend(self, watched: _Watched, tenant: str | None, agent_id: str, write: OutputWrite) -> OutputWritten | None:
        """Stores a write that only continues the text of a checked attempt. Returns None for any other write."""
        if watched.writer is None or write.last or write.events or len(write.spans) > 1:
            return None
        task, number, attempt = watched.writer
        is_writer = write.epoch == attempt.epoch and agent_id == attempt.agent_id and tenant in (None, task.tenant)
        if not is_writer or attempt.is_final or self.store.task(task.task_id) is not task:
            return None
        tail = attempt.tail
        text = write.text.encode()
        start = write.offset
        end = start + len(text)
        has_all_text = start == tail.end == attempt.size and end == write.size
        has_all_events = write.first_event == write.event_count == attempt.event_count == tail.events.end
        if not has_all_text or not has_all_events or len(text) > CHUNK_BYTES_MAX:
            return None
        if text:
            run = tail.last_run
            now = self._loop.time()
            if not _is_from(write, run) or self.store.wait_s(task, now):
                return None
            self.store.extend(task, attempt, text, now)
            self._announce(watched, Appended(number, start, end, run, text_event(number, run, write.text)))
        return OutputWritten("ok", end, 0, write.event_count or msgspec.UNSET)

    def _announce(self, watched: _Watched, appended: Appended | None) -> None:
        if not self._written:
            self._loop.call_soon(self._wake)
        self._written[watched] = None if watched in self._written else appended

    def _checked(self, task_id: bytes, agent_id: str, write: OutputWrite) -> TaskOutput | None:
        """Returns the task's stored output if an earlier write of the same attempt has been checked."""
        if (task := self.store.task(task_id)) is None:
            return None
        newest = next(reversed(task.attempts.values()))
        if (newest.epoch, newest.agent_id) != (write.epoch, agent_id):
            return None
        # A task id can be reused after the task is deleted, so the stored output may be from an earlier task. On an attempt's
        # first write, compare the creation times to rule that out.
        is_same_task = write.offset > write.oldest or any(first.at == task.created_at for first in self.timeline(task_id)[:1])
        return task if is_same_task else None

    def _check(self, task_id: bytes, agent_id: str, write: OutputWrite) -> TaskOutput | None:
        """Checks that the agent that sent `write` holds the task, and returns the task's stored output, or None if it does not.

        The agent's attempt is added to the stored output if it is new.
        """
        revision, placement = self._node.native.task_placement(task_id)
        if placement is None or _decode_holder(placement) != _Holder(write.epoch, agent_id):
            return None
        facts = self.facts(task_id)
        if facts is None or facts.epoch != write.epoch:
            return None
        attempt = AttemptOutput(write.epoch, agent_id)
        return self.store.open(task_id, facts.tenant, facts.created_at, facts.attempts, attempt, revision)

    def _defer(self, wait_ms: int) -> OutputWritten:
        self._deferred += 1
        return OutputWritten("deferred", retry_after_ms=wait_ms)

    def _wake(self) -> None:
        written = self._written
        self._written = {}
        self._is_waking = True
        try:
            for watched, appended in written.items():
                for on_output in tuple(watched.readers):
                    on_output(appended)
        finally:
            self._is_waking = False

    # ---- watchers -------------------------------------------------------------------------------

    def status(self, task_id: bytes) -> tuple[int, int]:
        """Returns a task's status and epoch. New output alone does not make it read them again."""
        watched = self._watched.get(task_id)
        if self._is_waking and watched is not None and watched.status is not None:
            return watched.status
        found = self._node.native.task_status(task_id)[1:]
        if watched is not None and watched.status != found:
            watched.status = found
            watched.writer = None
        return found

    def subscribe(
        self, task_id: bytes, wake: Callable[[int], None], on_output: Callable[[Appended | None], None]
    ) -> Callable[[], None]:
        """Calls `wake` after each change of the task and `on_output` after writes, until the returned function is called."""
        watched = self._watched.setdefault(task_id, _Watched())

        def on_change(status: int) -> None:
            watched.status = None
            watched.writer = None
            wake(status)

        unwatch = self._node.watch_task(task_id, on_change)
        watched.readers.add(on_output)

        def unsubscribe() -> None:
            unwatch()
            watched.readers.discard(on_output)
            if not watched.readers and self._watched.get(task_id) is watched:
                del self._watched[task_id]

        return unsubscribe

    def add_stream(self, stream: Endable, tenant: str) -> None:
        """Registers a stream. Raises BusyError if the node or the tenant has too many."""
        if refusal := self._refusal(tenant):
            raise BusyError(f"too many output streams are open: {refusal}", retry_after_s=1)
        leadership = (self._node.leader, self._node.term)
        self._leaderships.add(leadership)
        self._streams[stream] = (tenant, leadership)
        self._tenant_streams[tenant] += 1
        self._timer.start()

    def _refusal(self, tenant: str) -> str | None:
        limits = self._limits
        if self._tenant_streams[tenant] >= limits.tenant:
            return f"a tenant can have {limits.tenant}. Close some streams, or raise the nodes' tenant_streams_max"
        if len(self._streams) >= limits.node:
            return f"a node can have {limits.node}. Retry later, or raise the nodes' streams_max"
        if not self._node.is_leader and len(self._streams) >= limits.relayed:
            return f"this node can relay {limits.relayed}. Connect to another node, or raise this node's limit on open files"
        return None

    def remove_stream(self, stream: Endable) -> None:
        if (known := self._streams.pop(stream, None)) is not None:
            self._tenant_streams[known[0]] -= 1
            if not self._tenant_streams[known[0]]:
                del self._tenant_streams[known[0]]

    def _check_term(self) -> None:
        """Closes the output streams that were opened under an earlier leader or term, so that their clients reconnect.

        A former leader that is hung or partitioned would not close them itself.
        """
        current = (self._node.leader, self._node.term)
        if self._leaderships != {current}:
            for stream, (_, began) in list(self._streams.items()):
                if began != current:
                    stream.end()
            self._leaderships = {current}
        if not self._streams:
            self._timer.stop()

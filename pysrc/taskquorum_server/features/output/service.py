"""Output at one node: fenced writes into the store, and the watchers that they wake. Belongs to the event loop's thread.

What always holds: a write is taken only while this node's state says that its attempt holds the task. Watchers read the same
state, so nothing is written behind the end of a stream. A stream lasts no longer than the term in which it began.
"""

from __future__ import annotations

import math
from asyncio import AbstractEventLoop, TimerHandle
from collections import Counter
from collections.abc import Callable
from typing import Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import STATUSES
from taskquorum.errors import BusyError
from taskquorum_server.features.output.schema import OutputWrite, OutputWritten
from taskquorum_server.features.output.store import AttemptOutput, OutputStore, TaskOutput
from taskquorum_server.http.streams import Endable
from taskquorum_server.node.node import Node

HELD: Final = frozenset(map(STATUSES.index, ("assigned", "running", "cancelling")))
EARLY_MS: Final = 20
"""Pause for an attempt that has begun before its assignment is applied here, as one that was fetched ahead has."""
TENANT_WATCHERS_MAX: Final = 1_000
NODE_WATCHERS_MAX: Final = 4_000
"""Streams at one node, which at the leader includes those that others relay; beyond either 429."""
TERM_CHECK_S: Final = 0.5
STALE: Final = OutputWritten("stale_epoch")


class TaskFacts(msgspec.Struct):
    """What output needs of a task's object."""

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


_decode_facts: Final = msgspec.json.Decoder(TaskFacts).decode
_decode_timeline: Final = msgspec.json.Decoder(list[TimelineEvent]).decode
_decode_holder: Final = msgspec.json.Decoder(_Holder).decode


class OutputService:
    """Only the leader's store is written; every node counts its streams."""

    def __init__(self, node: Node, loop: AbstractEventLoop) -> None:
        self.store = OutputStore()
        self._node = node
        self._loop = loop
        self._wakers: dict[bytes, set[Callable[[int], None]]] = {}
        self._written: set[bytes] = set()
        """Tasks whose watchers are woken, once, at the end of this iteration of the loop."""
        self._streams: dict[Endable, tuple[str, tuple[str | None, int]]] = {}
        """With their tenant, and the leader and term in which they began."""
        self._tenant_streams: Counter[str] = Counter()
        self._timer: TimerHandle | None = None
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
        """Attempts that were assigned until now may have written to another node."""
        self.store.complete_after = math.inf
        if self._node.term == 1:  # It has no predecessor.
            self.note_caught_up()
        else:
            self._node.await_read_index(self.note_caught_up, lambda _: None)  # After a failure the first watcher does it.

    def note_caught_up(self) -> None:
        """This node leads, and has applied all that its predecessors committed."""
        if self.store.complete_after == math.inf:
            self.store.complete_after = self._node.native.task_status(bytes(16))[0]

    def facts(self, task_id: bytes) -> TaskFacts | None:
        """Reads the whole task with its data: once an attempt, not once a write."""
        _, text = self._node.native.task(task_id, False, False)
        return None if text is None else _decode_facts(text)

    def timeline(self, task_id: bytes) -> list[TimelineEvent]:
        """The submit is its first event; empty for an unknown task."""
        return _decode_timeline(self._node.native.task_events(task_id)[1] or b"[]")

    # ---- writes ---------------------------------------------------------------------------------

    def write(self, tenant: str | None, agent_id: str, write: OutputWrite) -> OutputWritten:
        """`tenant` is the caller's, None for all: another tenant's task is answered as one that does not exist."""
        task_id = uuid_bytes(write.task_id)
        revision, status, epoch = self._node.native.task_status(task_id)
        owner = self._node.native.task_budget(task_id)[0]
        is_visible = status >= 0 and tenant in (None, owner)
        if is_visible and write.epoch > epoch:
            return self._defer(EARLY_MS)
        task = self._held(task_id, owner, agent_id, write, revision) if is_visible and status in HELD else None
        if task is None or write.epoch != epoch:
            return STALE
        attempt, now = next(reversed(task.attempts.values())), self._loop.time()
        if write.size > attempt.size or write.last:  # A request that was overtaken takes nothing back.
            attempt.size, attempt.is_final = max(attempt.size, write.size), write.last
        if write.text and write.offset <= max(attempt.tail.end, write.oldest):
            if wait_s := self.store.wait_s(task, now):
                return self._defer(math.ceil(wait_s * 1000))
            self.store.write(task, attempt, write.offset, write.text.encode(), now)
        if task_id in self._wakers and task_id not in self._written:
            self._written.add(task_id)
            self._loop.call_soon(self._wake, task_id)
        return OutputWritten("ok", attempt.tail.end)

    def _held(self, task_id: bytes, tenant: str, agent_id: str, write: OutputWrite, revision: int) -> TaskOutput | None:
        """The task's output, whose newest attempt is the writer's; None when that is another."""
        task = self.store.task(task_id)
        if task is not None and task.tenant == tenant:
            newest = next(reversed(task.attempts.values()))
            # What is kept may be of an earlier task with this id: the first write of an attempt finds that out.
            if (newest.epoch, newest.agent_id) == (write.epoch, agent_id) and (
                write.offset > write.oldest or any(first.at == task.created_at for first in self.timeline(task_id)[:1])
            ):
                return task
        _, placement = self._node.native.task_placement(task_id)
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

    def _wake(self, task_id: bytes) -> None:
        self._written.discard(task_id)
        for wake in list(self._wakers.get(task_id, ())):
            wake(0)

    # ---- watchers -------------------------------------------------------------------------------

    def subscribe(self, task_id: bytes, wake: Callable[[int], None]) -> Callable[[], None]:
        """Calls back after each write and each change of the task, until the returned function is called."""
        unwatch = self._node.watch_task(task_id, wake)
        self._wakers.setdefault(task_id, set()).add(wake)

        def unsubscribe() -> None:
            unwatch()
            wakers = self._wakers.get(task_id, set())
            wakers.discard(wake)
            if not wakers:
                self._wakers.pop(task_id, None)

        return unsubscribe

    def add_stream(self, stream: Endable, tenant: str) -> None:
        """Raises BusyError beyond the limits."""
        if len(self._streams) >= NODE_WATCHERS_MAX or self._tenant_streams[tenant] >= TENANT_WATCHERS_MAX:
            raise BusyError("as many watch output as this node or the tenant may have", retry_after_s=1)
        self._streams[stream] = (tenant, (self._node.leader, self._node.term))
        self._tenant_streams[tenant] += 1
        self._timer = self._timer or self._loop.call_later(TERM_CHECK_S, self._check_term)

    def remove_stream(self, stream: Endable) -> None:
        if (known := self._streams.pop(stream, None)) is not None:
            self._tenant_streams[known[0]] -= 1
            if not self._tenant_streams[known[0]]:
                del self._tenant_streams[known[0]]

    def _check_term(self) -> None:
        """A leader that is deposed or hangs closes no connection: its watchers resume at the next one."""
        for stream, (_, began) in list(self._streams.items()):
            if began != (self._node.leader, self._node.term):
                stream.end()
        self._timer = self._loop.call_later(TERM_CHECK_S, self._check_term) if self._streams else None

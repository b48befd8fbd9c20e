"""Keeps task output in memory. This module does no I/O; times and revisions are passed in as arguments.

Invariants:

* Each task, each tenant and the node stay within their byte limits. A tenant over its limit evicts text from its least recently
  written task. A node over its limit evicts from the tenant that has the most text.
* The records of which step wrote which text count against the limits of the tenant and the node, but not of the task. A task
  therefore keeps the same amount of text with or without steps.
* An attempt's output size is kept after its text is evicted, so that clients can be told how many bytes they missed. When the
  size is dropped too, `complete_after` or the task's `forgotten_attempt` records that.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from taskquorum.common.output import OUTPUT_BYTES_MAX, Event, Span, Tail


@dataclass(frozen=True, slots=True)
class Limits:
    """Output limits. A write over a rate limit is deferred, with a burst of one second. Over a size limit, the oldest output is
    dropped.
    """

    task_bytes: int = OUTPUT_BYTES_MAX
    tenant_bytes: int = 16 << 20
    node_bytes: int = 64 << 20
    task_bytes_per_s: int = 1 << 20
    tenant_bytes_per_s: int = 8 << 20
    node_bytes_per_s: int = 32 << 20
    task_attempts: int = 256
    tenant_attempts: int = 20_000
    node_attempts: int = 50_000


BURST_S: Final = 1.0


@dataclass(slots=True)
class AttemptOutput:
    epoch: int
    agent_id: str
    tail: Tail = field(default_factory=Tail)
    size: int = 0
    """Number of bytes that the agent reports having emitted. Some may not have arrived."""
    event_count: int = 0
    """Number of events that the agent reports having emitted."""
    is_final: bool = False
    """True once the attempt has stopped emitting, so that `size` is final."""


@dataclass(slots=True, eq=False)
class TaskOutput:
    task_id: bytes
    tenant: str
    created_at: str
    """The task's creation time, which distinguishes it from a later task with the same id."""
    attempts: dict[int, AttemptOutput] = field(default_factory=dict)
    """The attempts by number, in ascending order."""
    forgotten_attempt: int = 0
    """The number of the newest attempt that has been dropped from the store entirely, or 0 if none has."""
    revision: int = 0
    """The state's revision at the first write of the task's newest attempt."""
    bytes: int = 0
    paid_until: float = 0.0
    """State of the task's output rate limit (GCRA): the time by which all bytes written so far would have been sent at the
    allowed rate.
    """


@dataclass(slots=True)
class _Tenant:
    tasks: OrderedDict[bytes, TaskOutput] = field(default_factory=OrderedDict)
    """The tenant's tasks, least recently written first."""
    with_text: OrderedDict[bytes, TaskOutput] = field(default_factory=OrderedDict)
    bytes: int = 0
    attempts: int = 0
    paid_until: float = 0.0


class OutputStore:
    """The output of all tasks on one node."""

    def __init__(self, limits: Limits = Limits()) -> None:
        self._limits = limits
        self._tasks: dict[bytes, TaskOutput] = {}
        self._tenants: dict[str, _Tenant] = {}
        self._attempts = 0
        self._paid_until = 0.0
        self.bytes = self.bytes_received = self.bytes_evicted = 0
        self.complete_after: float = math.inf
        """Revision after which the store is complete. If an attempt was assigned later and is not in the store, it has written no
        output.
        """

    def task(self, task_id: bytes) -> TaskOutput | None:
        return self._tasks.get(task_id)

    def open(
        self, task_id: bytes, tenant: str, created_at: str, number: int, attempt: AttemptOutput, revision: int
    ) -> TaskOutput:
        """Adds the task's newest attempt to the store, unless it is already there."""
        task = self._tasks.get(task_id)
        if task is not None and (task.tenant, task.created_at) != (tenant, created_at):
            self._forget(task)
            task = None
        if task is None:
            task = self._tasks[task_id] = TaskOutput(task_id, tenant, created_at)
        if number in task.attempts:
            return task
        owner = self._tenants.setdefault(tenant, _Tenant())
        owner.tasks[task_id] = task
        owner.tasks.move_to_end(task_id)
        task.attempts[number] = attempt
        task.revision = revision
        self._count(task, attempts=1)
        if len(task.attempts) > self._limits.task_attempts:
            task.forgotten_attempt = next(iter(task.attempts))
            self._evict(task, len(task.attempts[task.forgotten_attempt].tail))
            del task.attempts[task.forgotten_attempt]
            self._count(task, attempts=-1)
        while owner.attempts > self._limits.tenant_attempts:
            self._forget(next(iter(owner.tasks.values())))
        while self._attempts > self._limits.node_attempts:
            self._forget(next(iter(max(self._tenants.values(), key=lambda one: one.attempts).tasks.values())))
        return task

    def wait_s(self, task: TaskOutput, now: float) -> float:
        """Returns the number of seconds until the rate limits allow the task to write again, or 0."""
        return max(0.0, max(task.paid_until, self._tenants[task.tenant].paid_until, self._paid_until) - now - BURST_S)

    def write(
        self,
        task: TaskOutput,
        attempt: AttemptOutput,
        offset: int,
        text: bytes,
        now: float,
        spans: Sequence[Span] = (),
        first_event: int = 0,
        events: Sequence[Event] = (),
    ) -> None:
        """Appends text and events to an attempt's output, skipping those that are already stored."""
        tail = attempt.tail
        before = len(tail)
        spans_before = tail.span_bytes
        tail.write(offset, text, spans)
        tail.events.write(first_event, events)
        attempt.size = max(attempt.size, tail.end)
        self._count(task, size=len(tail) - before, span_bytes=tail.span_bytes - spans_before)
        self._apply_limits(task, len(text) + sum(event.size for event in events), now)

    def extend(self, task: TaskOutput, attempt: AttemptOutput, text: bytes, now: float) -> None:
        """Appends more text of the step that wrote last, to an attempt whose earlier text has all arrived."""
        attempt.tail.extend(text)
        attempt.size += len(text)
        self._count(task, len(text))
        self._apply_limits(task, len(text), now)

    def _apply_limits(self, task: TaskOutput, size: int, now: float) -> None:
        """Charges a write of `size` bytes to the rate limits, and evicts what exceeds the size limits."""
        owner = self._tenants[task.tenant]
        limits = self._limits
        task.paid_until = max(task.paid_until, now) + size / limits.task_bytes_per_s
        owner.paid_until = max(owner.paid_until, now) + size / limits.tenant_bytes_per_s
        self._paid_until = max(self._paid_until, now) + size / limits.node_bytes_per_s
        self.bytes_received += size
        owner.tasks.move_to_end(task.task_id)
        owner.with_text[task.task_id] = task
        owner.with_text.move_to_end(task.task_id)
        if not 0 < task.bytes <= limits.task_bytes:
            self._evict(task, task.bytes - limits.task_bytes)
        while (over := owner.bytes - limits.tenant_bytes) > 0:
            self._evict(next(iter(owner.with_text.values())), over)
        while (over := self.bytes - limits.node_bytes) > 0:
            self._evict(next(iter(max(self._tenants.values(), key=lambda one: one.bytes).with_text.values())), over)

    def _count(self, task: TaskOutput, size: int = 0, attempts: int = 0, span_bytes: int = 0) -> None:
        owner = self._tenants[task.tenant]
        task.bytes += size
        owner.bytes += size + span_bytes
        self.bytes += size + span_bytes
        owner.attempts += attempts
        self._attempts += attempts

    def _evict(self, task: TaskOutput, size: int) -> None:
        """Drops up to `size` of the task's oldest bytes."""
        for attempt in task.attempts.values():
            if size <= 0:
                break
            before = len(attempt.tail)
            spans_before = attempt.tail.span_bytes
            attempt.tail.trim(max(0, before - size))
            evicted = before - len(attempt.tail)
            size -= evicted
            self.bytes_evicted += evicted
            self._count(task, size=-evicted, span_bytes=attempt.tail.span_bytes - spans_before)
        if not task.bytes:
            self._tenants[task.tenant].with_text.pop(task.task_id, None)

    def _forget(self, task: TaskOutput) -> None:
        self._evict(task, task.bytes)
        self._count(task, attempts=-len(task.attempts))
        self.complete_after = max(self.complete_after, task.revision)
        owner = self._tenants[task.tenant]
        del self._tasks[task.task_id], owner.tasks[task.task_id]
        if not owner.tasks:
            del self._tenants[task.tenant]

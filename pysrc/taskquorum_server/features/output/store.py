"""The output that a node keeps in memory. Pure bookkeeping: times and revisions come in as arguments.

What always holds:

* A task, a tenant and the node keep at most their bytes. A full tenant evicts its own text, of the task that was written longest
  ago first; a full node evicts that of the tenant that has most.
* The sizes of an attempt outlive its text, so that a gap has a size. When they are forgotten too, `complete_after` or the task's
  `forgotten_attempt` says so.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final

from taskquorum.common.output import OUTPUT_BYTES_MAX, Tail


@dataclass(frozen=True, slots=True)
class Limits:
    """Beyond a rate a write is deferred; beyond a size the oldest is dropped. A second's bytes may come at once."""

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
    """Bytes that the agent has said it has; not all may have come."""
    is_final: bool = False
    """`size` is all that the attempt emitted."""


@dataclass(slots=True, eq=False)
class TaskOutput:
    task_id: bytes
    tenant: str
    created_at: str
    """Tells it from a later task with the same id."""
    attempts: dict[int, AttemptOutput] = field(default_factory=dict)
    """By number, in order."""
    forgotten_attempt: int = 0
    """The newest whose sizes were dropped."""
    revision: int = 0
    """Of the state when its newest attempt first wrote."""
    bytes: int = 0
    paid_until: float = 0.0
    """The time by which its rate allows what was written (GCRA)."""


@dataclass(slots=True)
class _Tenant:
    tasks: OrderedDict[bytes, TaskOutput] = field(default_factory=OrderedDict)
    """Written longest ago first."""
    with_text: OrderedDict[bytes, TaskOutput] = field(default_factory=OrderedDict)
    bytes: int = 0
    attempts: int = 0
    paid_until: float = 0.0


class OutputStore:
    """All tasks' output at one node."""

    def __init__(self, limits: Limits = Limits()) -> None:
        self._limits = limits
        self._tasks: dict[bytes, TaskOutput] = {}
        self._tenants: dict[str, _Tenant] = {}
        self._attempts = 0
        self._paid_until = 0.0
        self.bytes = self.bytes_received = self.bytes_evicted = 0
        self.complete_after: float = math.inf
        """An attempt that was assigned after this revision and is not here has sent nothing."""

    def task(self, task_id: bytes) -> TaskOutput | None:
        return self._tasks.get(task_id)

    def open(
        self, task_id: bytes, tenant: str, created_at: str, number: int, attempt: AttemptOutput, revision: int
    ) -> TaskOutput:
        """Adds the task's newest attempt, unless it is here."""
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
        task.attempts[number], task.revision = attempt, revision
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
        """After how long the task may write more; 0 for now."""
        return max(0.0, max(task.paid_until, self._tenants[task.tenant].paid_until, self._paid_until) - now - BURST_S)

    def write(self, task: TaskOutput, attempt: AttemptOutput, offset: int, text: bytes, now: float) -> None:
        """Adds text; what is here already is passed over."""
        owner, limits = self._tenants[task.tenant], self._limits
        task.paid_until = max(task.paid_until, now) + len(text) / limits.task_bytes_per_s
        owner.paid_until = max(owner.paid_until, now) + len(text) / limits.tenant_bytes_per_s
        self._paid_until = max(self._paid_until, now) + len(text) / limits.node_bytes_per_s
        before = len(attempt.tail)
        attempt.tail.write(offset, text)
        attempt.size = max(attempt.size, attempt.tail.end)
        self.bytes_received += len(text)
        self._count(task, size=len(attempt.tail) - before)
        owner.tasks.move_to_end(task.task_id)
        owner.with_text[task.task_id] = task
        owner.with_text.move_to_end(task.task_id)
        self._evict(task, task.bytes - limits.task_bytes)
        while (over := owner.bytes - limits.tenant_bytes) > 0:
            self._evict(next(iter(owner.with_text.values())), over)
        while (over := self.bytes - limits.node_bytes) > 0:
            self._evict(next(iter(max(self._tenants.values(), key=lambda one: one.bytes).with_text.values())), over)

    def _count(self, task: TaskOutput, size: int = 0, attempts: int = 0) -> None:
        owner = self._tenants[task.tenant]
        task.bytes += size
        owner.bytes += size
        self.bytes += size
        owner.attempts += attempts
        self._attempts += attempts

    def _evict(self, task: TaskOutput, size: int) -> None:
        """Drops so many of the task's oldest bytes, or all that it has."""
        for attempt in task.attempts.values():
            if size <= 0:
                break
            before = len(attempt.tail)
            attempt.tail.trim(max(0, before - size))
            evicted = before - len(attempt.tail)
            size -= evicted
            self.bytes_evicted += evicted
            self._count(task, size=-evicted)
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

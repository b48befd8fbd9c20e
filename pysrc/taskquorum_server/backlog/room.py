"""Refuses new tasks before they are proposed, if the nodes have no room for them on disk or in memory.

Requests that add no tasks are never refused here, because results, steps, signals, answers and cancellations make the backlog
shrink.
"""

from __future__ import annotations

import random
from asyncio import AbstractEventLoop
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import MEMORY_FULL, SAFE_DEFAULTS_VERSION
from taskquorum.errors import StorageFullError
from taskquorum_server.backlog.account import Account, Admission, Request, may_go_on
from taskquorum_server.backlog.capacity import Capacity
from taskquorum_server.backlog.parents import lineage_of, read_parent
from taskquorum_server.backlog.reading import Reading
from taskquorum_server.backlog.repeats import are_repeats
from taskquorum_server.backlog.waiting_parents import WaitingParents
from taskquorum_server.http.caller import Caller
from taskquorum_server.http.disk import Disk
from taskquorum_server.http.large_requests import memory_estimate
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node

RESERVE_SHARE: Final = 0.1
"""Work that has already been accepted may exceed the capacity by this share."""
RETRY_AFTER_S: Final = 5
REFUSING_S: Final = 2.0
"""The node counts as refusing submits for this long after a refusal."""
WAIT_S_MIN: Final = 300.0
WAIT_S_MAX: Final = 3_600.0
"""The limits of the timer that wakes a parent if the leader does not."""
CALM_S: Final = WAIT_S_MAX
"""The waits of parents start again from `WAIT_S_MIN` if none had to wait for this long."""
UPGRADE_WAIT_S: Final = 10.0
"""A parent's timer while some nodes cannot store the account yet."""
IN_SLOT_US_MAX: Final = 300_000_000
"""An attempt that waits in its slot fails after this time, because the backlog may need that slot in order to shrink."""


class Attempt(Protocol):
    """The fields of a request that name its attempt."""

    @property
    def epoch(self) -> int: ...
    @property
    def agent_id(self) -> str: ...


class Room:
    """Decides whether there is room for the tasks of a request. `body` is always that request's JSON."""

    def __init__(self, node: Node, disk: Disk, capacity: Capacity, loop: AbstractEventLoop) -> None:
        self._node = node
        self._state = node.native
        self._disk = disk
        self._capacity = capacity
        self._loop = loop
        self._clock = loop.time
        self._account = Account(node.native)
        self.waiting = WaitingParents(node, loop, capacity, self._account, self._has_half_reserve)
        self._refused_at = float("-inf")
        self._waiting_since = float("-inf")
        self._waiting_until = float("-inf")

    @property
    def has_just_refused(self) -> bool:
        return self._clock() - self._refused_at < REFUSING_S

    def check_submit(self, body: bytes) -> None:
        """Raises StorageFullError if there is no room for new work."""
        self._disk.check()
        reading = self._capacity.read()
        if not _fits(reading, body, reading.capacity):
            raise self._refusal(reading)

    async def check_unless_repeated(self, caller: Caller, body: bytes, key: str, items: Callable[[], Sequence[bytes]]) -> None:
        """Works like `check_submit`, but lets a request pass whose `items` were all accepted before."""
        try:
            self.check_submit(body)
        except StorageFullError:
            await caller.catch_up()
            if not are_repeats(caller, items(), key):
                raise

    def has_reserve(self, body: bytes = b"") -> bool:
        """Returns whether there is memory for tasks that continue work which has been accepted."""
        reading = self._capacity.read()
        return _fits(reading, body, round(reading.capacity * (1 + RESERVE_SHARE)))

    def check_reserve(self, body: bytes = b"") -> None:
        """Raises StorageFullError unless `has_reserve` is true."""
        if not self.has_reserve(body):
            raise self._refusal(self._capacity.read())

    def check_follow_up(self, body: bytes) -> None:
        """Raises StorageFullError if there is no room for the tasks that a running task submits."""
        self._disk.check()
        self.check_reserve(body)

    async def check_children(
        self, caller: Caller, parent_id: str, attempt: Attempt, body: bytes, count: int, *, is_replayed: bool
    ) -> None:
        """Raises StorageFullError if a running task has to wait before it adds `count` children.

        `is_replayed` is true for children that are awaited, because such a parent expects its function to run again.
        """
        self._disk.check()
        if self.has_reserve(body):
            return
        # The attempt may have expanded through another node, or this node may not have applied the parent yet.
        await caller.catch_up()
        parent = read_parent(self._state, parent_id)
        if parent is None:
            raise self._refusal(self._capacity.read())
        children_bytes = memory_estimate(body) + count * len(parent.labels)
        if self._admits(parent_id, attempt.epoch, children_bytes):
            return
        reading = self._capacity.read()
        # A suspension would cancel the children that the attempt has added, so such a parent waits in its slot.
        has_expanded = parent.join is not None
        may_run_again = is_replayed or parent.retry is None or parent.retry.max_attempts != 1
        if not has_expanded and not may_run_again:
            raise self._refusal(reading)
        waiting_since_us, _ = self._state.memory_standing(uuid_bytes(parent_id))
        if waiting_since_us is None:
            self._record(cmd.AccountMemory(parent_id, attempt.epoch, "refuse", children_bytes=children_bytes))
        if not has_expanded:
            raise self._refusal(reading, resume_at_cluster_us=self._resume_time_us())
        refusal = self._refusal(reading, waits_in_slot=True)
        if waiting_since_us is not None and self._state.cluster_us() - waiting_since_us >= IN_SLOT_US_MAX:
            self._record(cmd.Fail(parent_id, attempt.epoch, attempt.agent_id, MEMORY_FULL, refusal.detail, retryable=True))
        raise refusal

    def suspension_of_planner(self, completion: cmd.Complete, count: int) -> cmd.AccountMemory | None:
        """Returns the command that makes a planning task wait, or None if the `count` tasks of its plan may be added."""
        plan = bytes(completion.result or b"")
        if self.has_reserve(plan) or not self._has_account:
            return None
        planner = read_parent(self._state, completion.task_id)
        children_bytes = memory_estimate(plan) + (count * len(planner.labels) if planner else 0)
        if planner is None or self._admits(completion.task_id, completion.epoch, children_bytes):
            return None
        suspension = cmd.AccountMemory(completion.task_id, completion.epoch, "suspend", children_bytes=children_bytes)
        suspension.until_cluster_us = self._resume_time_us()
        suspension.cost = completion.cost
        return suspension

    @property
    def _has_account(self) -> bool:
        return self._node.has_machine_version(SAFE_DEFAULTS_VERSION)

    def _admits(self, task_id: str, epoch: int, children_bytes: int) -> bool:
        """Returns whether the task may exceed the reserve, and if so enters its children in the account."""
        _, is_holder = self._state.memory_standing(uuid_bytes(task_id))
        request = Request(lineage_of(self._state, task_id), children_bytes, is_holder)
        cluster_us = self._state.cluster_us()
        proposed = self._account.proposed
        if not may_go_on(request, self._account.admissions(), self._capacity.read(), cluster_us):
            return False
        admission = Admission(request, cluster_us)
        proposed.append(admission)
        self._record(
            cmd.AccountMemory(task_id, epoch, "admit", children_bytes=children_bytes), lambda: proposed.remove(admission)
        )
        return True

    def _record(self, command: cmd.Command, then: Callable[[], None] = lambda: None) -> None:
        """Proposes a command that the request does not wait for. If the proposal fails, the parent's own timer wakes it."""
        if self._has_account:
            self._node.propose([command], lambda outcomes: then(), lambda problem: then())
        else:
            self._loop.call_later(UPGRADE_WAIT_S, then)

    def _has_half_reserve(self) -> bool:
        """The other half is left for the children of the parents that are woken."""
        reading = self._capacity.read()
        return _fits(reading, b"", round(reading.capacity * (1 + RESERVE_SHARE / 2)))

    def _resume_time_us(self) -> int:
        return self._state.cluster_us() + round(1e6 * (self._next_wait_s() if self._has_account else UPGRADE_WAIT_S))

    def _next_wait_s(self) -> float:
        """Returns a parent's timer. It grows with the shortage, so that the parent's function seldom runs in vain."""
        now = self._clock()
        if now > self._waiting_until + CALM_S:
            self._waiting_since = now
        longest_s = min(WAIT_S_MAX, max(WAIT_S_MIN, now - self._waiting_since))
        self._waiting_until = now
        return random.uniform(longest_s / 2, longest_s)

    def _refusal(self, reading: Reading, **extra: Any) -> StorageFullError:
        self._refused_at = self._clock()
        short = "this node" if reading.capacity == reading.own_capacity else "another node of the cluster"
        advice = "Retry when more tasks have finished, or raise the memory of the nodes (memory_bytes)"
        if reading.capacity != reading.own_capacity:
            advice += ". The alert memory_full in `taskquorum cluster status` names the node"
        if reading.backlog < reading.capacity:
            advice = f"A request with fewer tasks may still fit. {advice}"
        return StorageFullError(
            f"{short} has no memory for more tasks. The unfinished tasks take about {reading.backlog >> 20} of the "
            f"{reading.capacity >> 20} MiB that it has for them. {advice}",
            code=MEMORY_FULL,
            retry_after_s=RETRY_AFTER_S,
            **extra,
        )


def _fits(reading: Reading, body: bytes, limit_bytes: int) -> bool:
    return reading.backlog < reading.least or reading.backlog + memory_estimate(body) < limit_bytes

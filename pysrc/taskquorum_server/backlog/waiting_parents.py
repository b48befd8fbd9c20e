"""Wakes the parents that wait for memory, once they can add their children. Only the leader does this.

A parent's function runs again whenever it wakes, so it must not poll, and its own timer is long. Parents are woken oldest first,
in portions that double for as long as no parent is refused.
"""

from __future__ import annotations

import bisect
from asyncio import AbstractEventLoop
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum_server.backlog.account import Account, Request, may_go_on
from taskquorum_server.backlog.capacity import Capacity
from taskquorum_server.backlog.parents import Lineage, lineage_of, status_and_epoch
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node
from taskquorum_server.process.timers import RepeatingTimer

LOOK_S: Final = 0.5
"""How often the leader looks for waiting parents while it knows of none."""
CHECK_S: Final = 0.05
PORTION_MAX: Final = 256
WOKEN_S: Final = 5.0
"""A woken parent that has not asked again within this time, for example because it has no agent, holds up no other."""
SUSPENDING_S: Final = 1.0
"""A parent that still has its slot after this time holds up no other."""
_HELD: Final = ("assigned", "running")


class _Stored(msgspec.Struct):
    task_id: str
    revision: int
    epoch: int
    children_bytes: int
    is_holder: bool


class _Wait(NamedTuple):
    request: Request
    epoch: int
    seen_at: float


_decode: Final = msgspec.json.Decoder(list[_Stored]).decode


class WaitingParents:
    """`has_room` returns whether parents can add children without exceeding the reserve."""

    def __init__(
        self, node: Node, loop: AbstractEventLoop, capacity: Capacity, account: Account, has_room: Callable[[], bool]
    ) -> None:
        self._node = node
        self._state = node.native
        self._clock = loop.time
        self._capacity = capacity
        self._account = account
        self._has_room = has_room
        self._timer = RepeatingTimer(loop, CHECK_S, self.check)
        self._waits: dict[Lineage, _Wait] = {}
        self._order: list[Lineage] = []
        """The keys of `_waits`, sorted. `_holders` has those of the holders."""
        self._holders: list[Lineage] = []
        self._next_revision = 0
        self._woken: dict[str, float] = {}
        self._portion = 1

    def check(self) -> None:
        """Wakes the parents that can go on. Call it every `LOOK_S`."""
        if self._node.is_leader:
            self._read_new_waits()
        else:
            self._forget()
        if not self._waits:
            self._timer.stop()
            return
        self._timer.start()
        self._woken = {task_id: at for task_id, at in self._woken.items() if self._is_about_to_ask(task_id, at)}
        is_roomy = self._has_room()
        if not self._woken:
            self._portion = min(2 * self._portion, PORTION_MAX) if is_roomy else 1
        free = self._portion - len(self._woken)
        if free > 0:
            self._wake(list(islice(self._suspended(self._order, ()) if is_roomy else self._next_in_turn(), free)))

    def _forget(self) -> None:
        self._waits.clear()
        self._order.clear()
        self._holders.clear()
        self._next_revision = 0

    def _read_new_waits(self) -> None:
        for stored in _decode(self._state.memory_waits(self._next_revision)):
            self._next_revision = stored.revision + 1
            self._portion = 1
            self._woken.pop(stored.task_id, None)
            if not (lineage := lineage_of(self._state, stored.task_id)):
                continue
            if lineage in self._waits:
                self._remove(lineage)
            self._waits[lineage] = _Wait(Request(lineage, stored.children_bytes, stored.is_holder), stored.epoch, self._clock())
            bisect.insort(self._order, lineage)
            if stored.is_holder:
                bisect.insort(self._holders, lineage)

    def _remove(self, lineage: Lineage) -> None:
        del self._order[bisect.bisect_left(self._order, lineage)]
        if self._waits.pop(lineage).request.is_holder:
            del self._holders[bisect.bisect_left(self._holders, lineage)]

    def _next_in_turn(self) -> Iterator[_Wait]:
        """Yields the parents that may exceed the reserve. All parents below the same admitted task have the same turn."""
        admissions = self._account.admissions()
        reading = self._capacity.read()
        cluster_us = self._state.cluster_us()
        lineages = [one.request.lineage for one in admissions]
        branches = dict.fromkeys(lineage[:depth] for lineage in lineages for depth in range(len(lineage), 0, -1))
        firsts = [islice(self._suspended(self._order, branch), 1) for branch in (*branches, ())]
        for candidates in (*firsts, islice(self._suspended(self._holders, ()), PORTION_MAX)):
            for wait in candidates:
                if may_go_on(wait.request, admissions, reading, cluster_us):
                    yield wait
                    return

    def _suspended(self, order: list[Lineage], branch: Lineage) -> Iterator[_Wait]:
        """Yields the suspended parents in this branch of a job, oldest first. Forgets those that have moved on."""
        first = bisect.bisect_left(order, branch)
        for lineage in order[first : first + 4 * PORTION_MAX]:
            if lineage[: len(branch)] != branch:
                return
            wait = self._waits[lineage]
            task_id = lineage[-1][1]
            if self._state.memory_standing(uuid_bytes(task_id))[0] is None:
                self._remove(lineage)
            elif status_and_epoch(self._state, task_id)[0] not in _HELD:
                yield wait
            elif self._clock() - wait.seen_at < SUSPENDING_S:
                return

    def _wake(self, due: list[_Wait]) -> None:
        commands = [cmd.AccountMemory(wait.request.lineage[-1][1], wait.epoch, "wake") for wait in due]
        for wait, command in zip(due, commands, strict=True):
            self._remove(wait.request.lineage)
            self._woken[command.task_id] = self._clock()
        if commands:
            self._node.propose(commands, lambda outcomes: None, lambda problem: self._forget())

    def _is_about_to_ask(self, task_id: str, woken_at: float) -> bool:
        status, _ = status_and_epoch(self._state, task_id)
        return status in ("delayed", "ready", *_HELD) and self._clock() - woken_at < WOKEN_S

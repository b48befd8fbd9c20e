"""Wakes the parents that this node has told to wait for memory, once they can add their children.

A parent's function runs again whenever it wakes, so it must not poll. Its own timer is long, and only matters if this node stops.
Parents are woken oldest first, in portions that double for as long as none of them is refused again.

An agent can learn of an assignment before this node has applied it, so a refusal names the attempt by the epoch in its request.
"""

from __future__ import annotations

import heapq
from asyncio import AbstractEventLoop
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from taskquorum.common.protocol import END_STATUSES
from taskquorum_server.backlog.parents import Lineage, status_and_epoch
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node
from taskquorum_server.process.timers import RepeatingTimer

CHECK_S: Final = 0.05
PORTION_MAX: Final = 256
WOKEN_S: Final = 5.0
"""A woken parent that has not asked again within this time, for example because it has no agent, holds up no other."""
REPEAT_S: Final = 2.0
"""An attempt that repeats a refused request after this time comes from an SDK that keeps its slot instead of waiting."""
SUSPENDING_S: Final = 1.0
"""A parent that is still finishing its steps after this time holds up no other."""
_HELD: Final = ("assigned", "running")


@dataclass(slots=True)
class _Refusal:
    epoch: int
    body_hash: int
    at: float


class WaitingParents:
    """`is_next` returns whether a parent may exceed the reserve."""

    def __init__(
        self, node: Node, loop: AbstractEventLoop, has_room: Callable[[], bool], is_next: Callable[[Lineage], bool]
    ) -> None:
        self._node = node
        self._clock = loop.time
        self._has_room = has_room
        self._is_next = is_next
        self._timer = RepeatingTimer(loop, CHECK_S, self._wake)
        self._refusals: dict[str, _Refusal] = {}
        self._order: list[Lineage] = []
        """A heap of the parents in `_refusals`."""
        self._woken: dict[str, float] = {}
        self._portion = 1

    def add(self, lineage: Lineage, epoch: int, body: bytes, until_wall_us: int) -> None:
        """Records a refusal. If the attempt keeps its slot and asks again, it is requeued for the time `until_wall_us`."""
        task_id = lineage[-1][1]
        status, applied_epoch = status_and_epoch(self._node.native, task_id)
        if not _may_be_running(epoch, status, applied_epoch):
            return
        refusal = _Refusal(epoch, hash(body), self._clock())
        before = self._refusals.get(task_id)
        self._timer.start()
        self._portion = 1
        self._woken.pop(task_id, None)
        if before is None:
            heapq.heappush(self._order, lineage)
        if before is None or (before.epoch, before.body_hash) != (epoch, refusal.body_hash):
            self._refusals[task_id] = refusal
        elif refusal.at - before.at >= REPEAT_S and status in _HELD and applied_epoch == epoch:
            self._propose([cmd.Reschedule(task_id, not_before_wall_us=until_wall_us)])

    def _wake(self) -> None:
        """Wakes a portion of the parents if there is room. Otherwise it wakes the oldest, if it may exceed the reserve."""
        if not self._order:
            self._timer.stop()
            return
        self._woken = {task_id: at for task_id, at in self._woken.items() if self._is_about_to_ask(task_id, at)}
        is_roomy = self._has_room()
        if not self._woken:
            self._portion = min(2 * self._portion, PORTION_MAX) if is_roomy else 1
        due = self._take(self._portion - len(self._woken), lambda lineage: is_roomy or self._is_next(lineage))
        self._woken |= dict.fromkeys(due, self._clock())
        if due:
            self._propose([cmd.Reschedule(task_id, not_before_wall_us=0) for task_id in due])

    def _take(self, count: int, may_wake: Callable[[Lineage], bool]) -> list[str]:
        """Removes and returns the oldest parents that are suspended. Forgets those that have moved on."""
        due: list[str] = []
        running: list[Lineage] = []
        for _ in range(min(len(self._order), 4 * PORTION_MAX)):
            task_id = self._order[0][-1][1]
            refusal = self._refusals[task_id]
            status, epoch = status_and_epoch(self._node.native, task_id)
            is_running = _may_be_running(refusal.epoch, status, epoch)
            is_suspended = status == "delayed" and epoch == refusal.epoch + 1
            is_suspending = is_running and self._clock() - refusal.at < SUSPENDING_S
            if len(due) >= count or is_suspending or (is_suspended and not may_wake(self._order[0])):
                break
            lineage = heapq.heappop(self._order)
            if is_running:
                running.append(lineage)
                continue
            del self._refusals[task_id]
            if is_suspended:
                due.append(task_id)
        for lineage in running:
            heapq.heappush(self._order, lineage)
        return due

    def _is_about_to_ask(self, task_id: str, woken_at: float) -> bool:
        status, _ = status_and_epoch(self._node.native, task_id)
        return status in ("delayed", "ready", *_HELD) and self._clock() - woken_at < WOKEN_S

    def _propose(self, commands: list[cmd.Reschedule]) -> None:
        """If the proposal fails, the parents' own timers wake them."""
        self._node.propose(commands, lambda outcomes: None, lambda problem: None)


def _may_be_running(epoch: int, status: str, applied_epoch: int) -> bool:
    """Returns whether the attempt with `epoch` has not ended, judging by the task's status and epoch on this node."""
    return bool(status) and status not in END_STATUSES and applied_epoch <= epoch

"""Keeps task functions in memory while their tasks wait.

Without this, every wait would cause a replay from the start, and a task with many waits would take quadratic time. On the server,
the attempt is suspended as usual. If the task's very next attempt is assigned to this agent in time, the function continues where
it is blocked. Otherwise the function is unwound with `Suspended`, and the next attempt replays it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import orjson

if TYPE_CHECKING:
    from taskquorum.agent.runner.running_attempt import Attempt

KEEP_S = 30.0
"""Seconds for which a waiting function is kept in memory."""
HOLDING_S, HOLDING_S_PER_ENTRY = 0.5, 0.002
"""The time for which a waiting function is kept in memory if it may be holding a semaphore or a pooled connection.

The time is short, because the function's child tasks may need that resource. It is `HOLDING_S` seconds plus `HOLDING_S_PER_ENTRY`
for each journal entry, which is still much longer than a replay would take.
"""
KEPT_MIN = 128
"""An agent keeps this many functions, or one for each slot. The count limits what no estimate sees, such as open files."""
KEPT_BYTES_MAX = 256 << 20
"""Maximum estimated size of the functions that an agent keeps in memory. The oldest is evicted first."""
FUNCTION_BYTES, COPIES = 128 << 10, 4
"""A function counts as `FUNCTION_BYTES` and `COPIES` times its data and results, which it holds in several forms."""


@dataclass(slots=True, eq=False)
class FunctionRun:
    """One run of a task's function, and the attempt that it currently belongs to."""

    attempt: Attempt
    task: asyncio.Task[None] | None = None
    timer: asyncio.TimerHandle | None = None
    data_bytes: int = 0
    bytes: int = 0


class KeptFunctions:
    """The waiting functions that one agent keeps in memory, by task id."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._runs: dict[str, FunctionRun] = {}
        self._bytes = self.slots = 0

    def add(self, run: FunctionRun) -> None:
        task_id = run.attempt.key[0]
        self.evict(task_id)
        state = run.attempt.context._state
        replay = state.ensure_replay()
        run.data_bytes = run.data_bytes or _json_bytes([state.assignment, run.attempt.context.inputs])
        run.bytes = FUNCTION_BYTES + COPIES * (run.data_bytes + replay.history.bytes + replay.loaded_bytes)
        self._bytes += run.bytes
        while self._runs and (self._bytes > KEPT_BYTES_MAX or len(self._runs) >= max(KEPT_MIN, self.slots)):
            self.evict(next(iter(self._runs)))
        entries = len(replay.history.entries)
        self._runs[task_id] = run
        run.timer = self._loop.call_later(min(KEEP_S, HOLDING_S + HOLDING_S_PER_ENTRY * entries), self._review, run)

    def _review(self, run: FunctionRun) -> None:
        """Evicts the function if it may be holding a resource, and keeps it for `KEEP_S` more seconds otherwise.

        Inspecting the function's frames is deferred until now, because most waits finish earlier.
        """
        state = run.attempt.context._state
        task_id = run.attempt.key[0]
        if state.root is None or any(branch.is_in_block for branch in state.branches.live):
            self.evict(task_id)
        else:
            run.timer = self._loop.call_later(KEEP_S, self.evict, task_id)

    def take(self, assignment: Mapping[str, Any]) -> FunctionRun | None:
        """Removes and returns the task's function if it was kept in memory and can continue in the newly assigned attempt."""
        run = self._runs.get(assignment["task_id"])
        if run is None:
            return None
        is_next = assignment.get("attempt") == run.attempt.context.attempt + 1 and not assignment.get("confirm_start")
        if not is_next or not run.attempt.context._state.is_kept or run.attempt.context._state.hold.lost_reason:
            self.evict(assignment["task_id"])
            return None
        return self._remove(assignment["task_id"])

    def evict_all(self) -> list[asyncio.Task[None]]:
        """Evicts all kept functions, and returns the asyncio tasks that are now unwinding."""
        tasks = [run.task for run in self._runs.values() if run.task is not None]
        for task_id in list(self._runs):
            self.evict(task_id)
        return tasks

    def evict(self, task_id: str) -> None:
        if (run := self._remove(task_id)) is not None:
            run.attempt.context._state.evict()

    def _remove(self, task_id: str) -> FunctionRun | None:
        run = self._runs.pop(task_id, None)
        if run is not None and run.timer is not None:
            run.timer.cancel()
            self._bytes -= run.bytes
        return run


def _json_bytes(value: Any) -> int:
    try:
        return len(orjson.dumps(value, default=lambda _: None))
    except TypeError:  # The function has changed its data into something that JSON cannot hold.
        return FUNCTION_BYTES

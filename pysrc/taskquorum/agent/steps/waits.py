"""What an attempt waits for, and when it is suspended.

What always holds: a task is suspended only while none of its steps runs, so nothing that is being paid for is cut off; until
then a wait ends in memory as soon as its time has come or its children are known to have ended.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Collection
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any, Final

from taskquorum.agent.exceptions import Suspended
from taskquorum.agent.steps.history import StepId
from taskquorum.agent.steps.journal import StepJournal
from taskquorum.agent.steps.plans import new_future

IN_MEMORY_S: Final = 1.0
"""A sleep that ends sooner keeps its slot: running the function again would cost more."""
IDLE_S: Final = 0.005
"""So long no step must have run before the task is suspended: another branch may be between two of its steps."""
IDLE_TURNS: Final = 5
"""That time passes in so many turns of the loop: a branch needs three from step to step, however long the process stalls."""


@dataclass(eq=False, slots=True)
class _Wait:
    until_cluster_us: int = 0
    calls: Collection[StepId] = ()
    ended: Future[None] = field(default_factory=new_future)
    timer: asyncio.TimerHandle | None = None


class Waits:
    """Of one attempt. Methods without an underscore are for any thread, the others run on the agent's loop."""

    def __init__(self, journal: StepJournal) -> None:
        self.suspension: dict[str, Any] | None = None
        """Once it is decided, how the attempt ends: the conditions of `POST /tasks/{id}/steps/await`."""
        self._is_stopped = False
        """No step may begin any more."""
        self._journal, self._loop = journal, journal.loop
        self._lock = threading.Lock()
        self._running = 0
        self._ended_steps = 0
        self._settled: Future[None] | None = None
        self._waits: set[_Wait] = set()
        self._pauses: dict[Future[None], asyncio.TimerHandle] = {}
        self._idle_timer: asyncio.TimerHandle | None = None
        journal.on_calls_ended = self._read_ended_calls

    @property
    def is_busy(self) -> bool:
        return bool(self._running or self._waits)

    def enter(self) -> None:
        """A step, or a request, begins. Raises Suspended if the attempt is ending."""
        with self._lock:
            self.check()
            self._running += 1

    def check(self) -> None:
        """Raises Suspended if the attempt is ending."""
        if self._is_stopped:
            raise self._suspended()

    def leave(self) -> None:
        with self._lock:
            self._running -= 1
            self._ended_steps += 1
            is_idle, settled = not self._running, self._settled
        if is_idle and settled is not None:
            settled.set_result(None)
        elif is_idle and self._waits:
            self._soon(self._look_later)

    def sleep(self, until_cluster_us: int) -> Future[None]:
        return self._add(_Wait(until_cluster_us=until_cluster_us))

    def await_calls(self, calls: Collection[StepId]) -> Future[None]:
        """Done once the history has the ends of all of them."""
        return self._add(_Wait(calls=calls))

    def drop(self, ended: Future[None]) -> None:
        """Nobody waits for it any more."""
        self._soon(self._drop, ended)

    def pause(self, seconds: float) -> Future[None]:
        """For a step that waits with its slot: done after that time, or when the attempt ends."""
        done = new_future()
        self._soon(self._start_pause, done, seconds)
        return done

    def suspend(self, **conditions: Any) -> Suspended:
        """Ends the attempt once the steps that run are recorded; what to raise."""
        with self._lock:
            if not self._is_stopped:
                self._is_stopped, self.suspension = True, conditions
        self._soon(self._end_all)
        return self._suspended()

    def close(self) -> Future[None] | None:
        """The function has ended; on the agent's loop. Done when no step runs any more; None if none does."""
        with self._lock:
            self._is_stopped = True
            self._settled = new_future() if self._running else None
        if self._waits or self._pauses:
            self._end_all()
        return self._settled

    def _suspended(self) -> Suspended:
        return Suspended({"await": self.suspension or {}})

    def _soon(self, function: Any, *arguments: Any) -> None:
        with contextlib.suppress(RuntimeError):  # The loop has ended meanwhile.
            self._loop.call_soon_threadsafe(function, *arguments)

    def _add(self, wait: _Wait) -> Future[None]:
        self._soon(self._register, wait)
        return wait.ended

    def _register(self, wait: _Wait) -> None:
        self._waits.add(wait)
        if self._is_stopped:
            self._end_all()
            return
        if wait.calls:
            self._end_calls()
            self._read_ended_calls()
        else:
            wait.timer = self._loop.call_later(self._left_s(wait), self._end, wait)
        self._look_later()

    def _start_pause(self, done: Future[None], seconds: float) -> None:
        self._pauses[done] = self._loop.call_later(0 if self._is_stopped else seconds, self._end_pause, done)

    def _end_pause(self, done: Future[None]) -> None:
        self._pauses.pop(done).cancel()
        done.set_result(None)

    def _left_s(self, wait: _Wait) -> float:
        return (wait.until_cluster_us - self._journal.cluster_us()) / 1e6

    def _open_calls(self, wait: _Wait) -> int:
        steps = self._journal.history.steps
        return sum(step not in steps or steps[step].status == "called" for step in wait.calls)

    def _end(self, wait: _Wait, error: BaseException | None = None) -> None:
        self._waits.discard(wait)
        if wait.timer is not None:
            wait.timer.cancel()
        if error is None:
            wait.ended.set_result(None)
            self._look_later()
        else:
            wait.ended.set_exception(error)

    def _drop(self, ended: Future[None]) -> None:
        for wait in [wait for wait in self._waits if wait.ended is ended]:
            self._end(wait)

    def _end_all(self) -> None:
        for wait in list(self._waits):
            self._end(wait, self._suspended())
        for done in list(self._pauses):
            self._end_pause(done)

    def _end_calls(self) -> None:
        for wait in [wait for wait in self._waits if wait.calls and not self._open_calls(wait)]:
            self._end(wait)

    def _read_ended_calls(self) -> None:
        """An answer has said that children have ended: a branch that waits for them goes on beside those that work."""
        journal = self._journal
        if self._running and journal.calls_ended > journal.history.calls_ended and any(wait.calls for wait in self._waits):
            journal.load().add_done_callback(lambda _: self._soon(self._end_calls))

    def _look_later(self) -> None:
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._count_down(IDLE_TURNS, self._ended_steps)

    def _count_down(self, turns: int, ended_steps: int) -> None:
        self._idle_timer = None
        if not turns:
            self._suspend_if_idle(ended_steps)
        elif self._waits:
            self._idle_timer = self._loop.call_later(IDLE_S / IDLE_TURNS, self._count_down, turns - 1, ended_steps)

    def _suspend_if_idle(self, ended_steps: int) -> None:
        """`ended_steps`: as it was when the count began. A step that has ended since begins another."""
        self._end_calls()
        sleeps = [wait for wait in self._waits if not wait.calls]
        for wait in sleeps:
            if wait.timer is not None and self._left_s(wait) < IN_MEMORY_S:  # Time may have been skipped since it was set.
                wait.timer.cancel()
                wait.timer = self._loop.call_later(self._left_s(wait), self._end, wait)
        is_idle = not self._running and self._ended_steps == ended_steps and not self._idle_timer
        if not is_idle or not self._waits or any(self._left_s(wait) < IN_MEMORY_S for wait in sleeps):
            return
        conditions = {}
        if sleeps:
            conditions["until_cluster_us"] = min(wait.until_cluster_us for wait in sleeps)
        if open_calls := [self._open_calls(wait) for wait in self._waits if wait.calls]:
            # Before so many have ended, no branch can go on.
            conditions["calls_ended"] = self._journal.history.calls_ended + min(open_calls)
        self.suspend(**conditions)

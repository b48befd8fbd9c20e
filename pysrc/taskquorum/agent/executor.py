"""Runs tasks' functions: async ones in the agent's loop, plain ones in threads, isolated ones in processes of their own.

What always holds: an attempt that was started ends exactly once, by `on_end`, whatever its function does; the only exception is
one that was given up (`Stop.LOST`), whose end is not reported. A function that goes on after that stays in `working` until it has
ended, so that the same attempt, assigned again, does not run beside it."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from concurrent.futures import Future
from contextvars import copy_context
from dataclasses import dataclass
from typing import Any

from taskquorum.agent.attempt import (
    Ended,
    Stop,
    completed,
    ended_by,
)
from taskquorum.agent.context import Context, current
from taskquorum.agent.exceptions import TaskFailed
from taskquorum.agent.outbox import Entry
from taskquorum.agent.steps.plans import is_async
from taskquorum.agent.steps.runner import StepRunner
from taskquorum.agent.threads import Threads
from taskquorum.agent.tracing import running
from taskquorum.client.transport import Link
from taskquorum.common.lease import Key
from taskquorum.common.offloading import load, offload
from taskquorum.common.protocol import API_BASE, PAYLOAD_BYTES_MAX

CLEANUP_S = 10.0
"""So long a function that was interrupted may clean up before it is interrupted again."""
CLOSE_S = 3.0
"""So long an agent that ends waits for them."""

log = logging.getLogger("taskquorum.agent")


@dataclass(frozen=True, slots=True)
class TaskType:
    """How tasks of one type are done."""

    function: Callable[[Context, Any], Any]
    isolated: bool = False
    """In a process of its own."""

    @property
    def is_async(self) -> bool:
        return is_async(self.function)


class Attempt:
    """One attempt that runs here."""

    __slots__ = (
        "assignment",
        "context",
        "ended",
        "entry",
        "interrupt",
        "is_suspending",
        "key",
        "started_at",
        "stop",
        "task",
        "timer",
    )

    def __init__(self, key: Key, assignment: Mapping[str, Any], context: Context, entry: Entry, started_at: float) -> None:
        self.key = key
        self.assignment = assignment
        self.context = context
        self.entry = entry
        self.started_at = started_at
        """On the loop's clock."""
        self.stop: Stop | None = None
        self.ended = False
        self.is_suspending = False
        """The request that ends it is in flight: the cluster may say that it is over before it answers."""
        self.task: asyncio.Task[None] | None = None
        self.timer: asyncio.TimerHandle | None = None
        self.interrupt: Callable[[Stop | None], None] | None = None
        """Interrupts the process in which the function runs, instead of cancelling `task`; with None its budget is exhausted."""


RunIsolated = Callable[[Attempt], Coroutine[Any, Any, Ended]]
"""Runs an attempt in a process of its own (process_isolation.py)."""


class Executor:
    """The attempts of one agent."""

    def __init__(
        self,
        types: Mapping[str, TaskType],
        link: Link,
        run_isolated: RunIsolated,
        on_end: Callable[[Attempt, Ended], None],
    ) -> None:
        self._types = {name: (kind.function, kind.is_async, kind.isolated) for name, kind in types.items()}
        self._link = link
        self._run_isolated = run_isolated
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._threads = Threads("taskquorum-task")
        self._done: deque[tuple[Attempt, Ended | Awaitable[Any]]] = deque()
        self._done_noted = False
        self._interrupted: set[asyncio.Task[None]] = set()
        self.working: set[Key] = set()
        """Attempts whose functions have not ended, given up or not."""

    def start(self, attempt: Attempt) -> None:
        """Calls the function for the attempt."""
        self.working.add(attempt.key)
        if run_ms := attempt.assignment.get("run_ms"):
            attempt.timer = self._loop.call_later(run_ms / 1000, self.interrupt, attempt, Stop.TIMEOUT)
        inputs = attempt.assignment.get("inputs")
        large = {name: str(entry["href"]) for name, entry in inputs.items() if "href" in entry} if inputs else None
        if large or attempt.assignment.get("confirm_start") or "has_blobs" in attempt.assignment:
            self._spawn(attempt, self._prepare(attempt, large or {}))
        else:
            self._begin(attempt)

    def interrupt(self, attempt: Attempt, stop: Stop) -> None:
        """Interrupts the function: an async one at its next `await`. One that reads `ctx.cancelled` ends by itself after a
        cancel."""
        before, attempt.stop = attempt.stop, stop
        if attempt.ended:
            return
        if stop is Stop.TIMEOUT:
            attempt.context.lose("it took longer than run_ms")
        if attempt.interrupt is not None:
            attempt.interrupt(stop)
            return
        if stop is Stop.LOST:
            self._loop.call_later(CLEANUP_S, self._check_stuck, attempt, CLEANUP_S)
        if attempt.task is None or (stop is Stop.CANCEL and attempt.context.watches_cancel):
            return
        if stop is Stop.LOST and before is Stop.TIMEOUT:
            return  # It was interrupted a moment ago, and cleans up.
        attempt.task.cancel()
        self._interrupted.add(attempt.task)
        attempt.task.add_done_callback(self._interrupted.discard)

    def _check_stuck(self, attempt: Attempt, after_s: float) -> None:
        """Logs a function that goes on long after its attempt was given up, and interrupts it again; a thread cannot be."""
        if attempt.ended:
            return
        if attempt.task is not None:
            attempt.task.cancel()
        log.warning(
            "the function of task %s %s still runs %.0f s after its attempt was given up; its slot is used for other tasks "
            "(%d functions run here; with isolation='process' the agent can kill them)",
            attempt.context.task_type,
            attempt.context.task_id,
            after_s,
            len(self.working),
        )
        self._loop.call_later(after_s * 2, self._check_stuck, attempt, after_s * 3)

    async def close(self) -> None:
        """Waits for functions that were interrupted to clean up, for `CLOSE_S` at most."""
        if going := [task for task in self._interrupted if not task.done()]:
            await asyncio.wait(going, timeout=CLOSE_S)

    def _spawn(self, attempt: Attempt, work: Coroutine[Any, Any, None]) -> None:
        attempt.task = asyncio.Task(work, loop=self._loop)  # Not by the loop's factory, which guards what functions start.

    # ---- how functions are called ---------------------------------------------------------------

    async def _prepare(self, attempt: Attempt, large: Mapping[str, str]) -> None:
        """What the function needs before it starts: inputs over the inline limit, which came as links; values that were
        offloaded; and, where an earlier attempt ended without a result, that the cluster has recorded the start."""
        try:
            if attempt.assignment.get("confirm_start"):
                recorded: asyncio.Future[bool] = self._loop.create_future()
                attempt.entry.on_begun = lambda accepted: None if recorded.done() else recorded.set_result(accepted)
                await recorded
            if large:
                found = await asyncio.gather(*(self._link.call("GET", href.removeprefix(API_BASE)) for href in large.values()))
                more = {name: one.body for name, one in zip(large, found, strict=True)}
                attempt.context.inputs = {**attempt.context.inputs, **more}
            if large or "has_blobs" in attempt.assignment:
                await self._load_values(attempt)
            if attempt.stop is not None:
                raise asyncio.CancelledError
        except BaseException as error:  # noqa: BLE001 — as for a function: this attempt fails, and no other.
            self._end(attempt, ended_by(error, attempt.stop))
            return
        self._begin(attempt)

    async def _load_values(self, attempt: Attempt) -> None:
        try:
            given = [attempt.assignment.get("task_data"), dict(attempt.context.inputs)]
            data, attempt.context.inputs = await load(attempt.context.blobs, given)
        except ValueError as error:
            raise TaskFailed("data_not_readable", str(error), retryable=False) from error
        attempt.assignment = {name: one for name, one in attempt.assignment.items() if name != "has_blobs"} | {"task_data": data}

    def _begin(self, attempt: Attempt) -> None:
        context = attempt.context
        function, awaited, isolated = self._types.get(context.task_type, (None, False, False))
        if unreadable := attempt.assignment.get("unreadable"):
            self._end(attempt, ended_by(TaskFailed("data_not_readable", str(unreadable), retryable=False)))
        elif function is None:
            unknown = TaskFailed("unknown_task_type", f"this agent has no function for {context.task_type!r}")
            self._end(attempt, ended_by(unknown))
        elif isolated:
            self._spawn(attempt, self._isolated(attempt))
        elif awaited:
            self._spawn(attempt, self._awaited(attempt, function))
        else:
            attempt.task = None
            self._threads.call(lambda: copy_context().run(self._in_thread, attempt, function))

    async def _awaited(self, attempt: Attempt, function: Callable[[Context, Any], Awaitable[Any]]) -> None:
        context = attempt.context
        try:
            if attempt.stop is not None:
                raise asyncio.CancelledError  # Before its first step.
            current.set(context)
            if context.trace is None:
                result = await function(context, attempt.assignment.get("task_data"))
            else:
                with running(context):
                    result = await function(context, attempt.assignment.get("task_data"))
            ended = completed(result)
        except BaseException as error:  # noqa: BLE001 — whatever the function raises ends this attempt, and no other.
            ended = ended_by(error, attempt.stop)
        current.set(None)
        self._end(attempt, ended)

    def _in_thread(self, attempt: Attempt, function: Callable[[Context, Any], Any]) -> None:
        """In a thread, and in a contextvars.Context of its own."""
        context = attempt.context
        done: Ended | Awaitable[Any]
        try:
            current.set(context)
            if context.trace is None:
                result = function(context, attempt.assignment.get("task_data"))
            else:
                with running(context):
                    result = function(context, attempt.assignment.get("task_data"))
            done = result if inspect.isawaitable(result) else completed(result)
        except BaseException as error:  # noqa: BLE001 — as above.
            done = ended_by(error, attempt.stop)
        self._done.append((attempt, done))
        if not self._done_noted:
            # One wake-up for all that end before the loop looks.
            self._done_noted = True
            with contextlib.suppress(RuntimeError):  # The loop has ended meanwhile.
                self._loop.call_soon_threadsafe(self._take_done)

    def _take_done(self) -> None:
        self._done_noted = False
        while self._done:
            attempt, done = self._done.popleft()
            if isinstance(done, Ended):
                self._end(attempt, done)
            else:
                # A plain function that returned an awaitable, as a lambda around an async one does.
                awaitable = done

                async def result(context: Context, data: Any, awaitable: Awaitable[Any] = awaitable) -> Any:
                    return await awaitable

                self._spawn(attempt, self._awaited(attempt, result))

    async def _isolated(self, attempt: Attempt) -> None:
        try:
            if attempt.stop is not None:
                raise asyncio.CancelledError
            ended = await self._run_isolated(attempt)
        except BaseException as error:  # noqa: BLE001 — as above.
            ended = ended_by(error, attempt.stop)
        self._end(attempt, ended)

    async def _await_steps(self, attempt: Attempt, ended: Ended, steps: StepRunner, settled: Future[None]) -> None:
        """Steps of other branches are being paid for: they are recorded before the attempt ends."""
        try:
            await asyncio.wrap_future(settled)
        except asyncio.CancelledError as error:
            steps.cancel()
            ended = ended_by(error, attempt.stop)
        self._end(attempt, ended)

    async def _offload_result(self, attempt: Attempt, result: bytes) -> None:
        try:
            ended = Ended({"status": "completed"}, await offload(attempt.context.blobs, result, "result"))
        except BaseException as error:  # noqa: BLE001 — as for a function.
            ended = ended_by(error, attempt.stop)
        self._end(attempt, ended)

    def _end(self, attempt: Attempt, ended: Ended) -> None:
        steps = attempt.context.step_runner
        if steps is not None and not steps.is_closed:
            # Whatever the function has made of `Suspended`, as `gather(return_exceptions=True)` does, it has not got its values.
            if steps.waits.suspension is not None and ended.question is None and not ended.is_lost and attempt.stop is None:
                ended = Ended(question={"await": steps.waits.suspension})
            if (settled := steps.close()) is not None:
                if ended.result is None and not ended.is_lost and attempt.stop is None:
                    self._spawn(attempt, self._await_steps(attempt, ended, steps, settled))
                    return
                steps.cancel()
        if ended.result is not None and len(ended.result) > PAYLOAD_BYTES_MAX and attempt.stop is not Stop.LOST:
            self._spawn(attempt, self._offload_result(attempt, ended.result))
            return
        self.working.discard(attempt.key)
        attempt.ended = True
        if attempt.timer is not None:
            attempt.timer.cancel()
        self._on_end(attempt, ended)

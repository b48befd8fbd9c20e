"""Runs task functions: async ones on the agent's event loop, plain ones in threads, and isolated ones in child processes.

Invariants:

* `on_end` is called exactly once for every attempt that was started, whatever its function does. The outcome of an abandoned
  attempt (`Stop.LOST`) is not reported to the cluster.
* An abandoned attempt stays in `working` until its function returns. If the same attempt is assigned again, it therefore does not
  run twice at the same time.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping
from dataclasses import dataclass, field
from types import MethodType
from typing import Any, Protocol

from taskquorum.agent.attempt.release import release_frames
from taskquorum.agent.context import Context
from taskquorum.agent.exceptions import Suspended, TaskFailed
from taskquorum.agent.runner.invocation import invoke
from taskquorum.agent.runner.kept_functions import FunctionRun, KeptFunctions
from taskquorum.agent.runner.outcome import Ended, Stop, apply_retry, ended_by
from taskquorum.agent.runner.replay_check import invoke_and_check
from taskquorum.agent.runner.results import completed
from taskquorum.agent.runner.running_attempt import Attempt
from taskquorum.agent.runner.sentry_scope import sentry_scope
from taskquorum.agent.runner.tracing import running
from taskquorum.agent.runtime.callers import is_async, unfinished_calls
from taskquorum.agent.runtime.persistence import persist
from taskquorum.agent.steps.whole_results import ResultRoom, whole_result
from taskquorum.agent.type_defaults import TypeDefaults
from taskquorum.client.transport import Link
from taskquorum.common.blob import OffloadedValue
from taskquorum.common.lease import Key
from taskquorum.common.offloading import load, offload
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX, SAFE_DEFAULTS_VERSION

CLEANUP_S = 10.0
"""Seconds that an interrupted function gets to clean up before it is interrupted again."""
CLOSE_S = 3.0
"""Seconds that a stopping agent waits for interrupted functions to clean up."""
THREAD_CHECK_S = 0.02

log = logging.getLogger("taskquorum.agent")


@dataclass(frozen=True, slots=True)
class TaskType:
    """The function for one task type, and how to run it."""

    function: Callable[[Context, Any], Any]
    isolated: bool = False
    """Whether the function runs in a child process."""
    defaults: TypeDefaults = field(default_factory=TypeDefaults)

    @property
    def is_async(self) -> bool:
        return is_async(self.function)


Untimed = Callable[[float], contextlib.AbstractContextManager[None]]
"""Returns a block that does not count against an attempt's `run_ms`. It takes the most seconds that the block can last."""
RunIsolated = Callable[[Attempt, Untimed], Coroutine[Any, Any, Ended]]
"""A function that runs an attempt in a child process (see isolation/parent.py)."""


class DeviceRoom(Protocol):
    """Takes devices away from idle child processes for the attempts that are not isolated (see isolation/parent.py)."""

    def reserve(self, key: Key, assignment: Mapping[str, Any]) -> bool: ...
    async def make_room(self, key: Key) -> None: ...
    def release(self, key: Key) -> None: ...


class Executor:
    """Starts, interrupts and finishes the attempts of one agent."""

    def __init__(
        self,
        types: Mapping[str, TaskType],
        link: Link,
        run_isolated: RunIsolated,
        on_end: Callable[[Attempt, Ended], None],
        *,
        keeps_functions: bool = True,
        device_room: DeviceRoom | None = None,
    ) -> None:
        self._types = {name: (kind.function, kind.is_async, kind.isolated) for name, kind in types.items()}
        self._retries = {name: kind.defaults.retry for name, kind in types.items()}
        self._link = link
        self._run_isolated = run_isolated
        self._device_room = device_room
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._keeps_functions = keeps_functions
        self.kept = KeptFunctions(self._loop)
        self._interrupted: set[asyncio.Task[None]] = set()
        self._all_stopped: asyncio.Event | None = None
        self.working: set[Key] = set()
        """The attempts whose functions are still running, including abandoned attempts."""

    def evict_unless_devices_are_free(self, key: Key, assignment: Mapping[str, Any]) -> None:
        """A function that was kept in memory would continue at once. If its devices are still taken, the attempt replays it."""
        if not self._reserve_devices(key, assignment):
            self.kept.evict(key[0])

    def _reserve_devices(self, key: Key, assignment: Mapping[str, Any]) -> bool:
        """Returns False if the attempt is not isolated, and an idle child process has to give up its devices first."""
        if self._device_room is None:
            return True
        _, _, isolated = self._types.get(assignment["task_type"], (None, False, False))
        return isolated or self._device_room.reserve(key, assignment)

    def start(self, attempt: Attempt) -> None:
        """Starts the task function for an attempt."""
        assignment = attempt.assignment
        confirms_start = assignment.get("confirm_start")
        inputs = assignment.get("inputs")
        self.working.add(attempt.key)
        self._limit_time(attempt)
        large = _links(inputs) if inputs else None
        has_devices = not assignment.get("devices") or self._reserve_devices(attempt.key, assignment)
        if large or confirms_start or "has_blobs" in assignment or not has_devices:
            self._spawn(attempt, self._prepare(attempt, large or {}, has_devices))
        else:
            self._begin(attempt)

    def _limit_time(self, attempt: Attempt) -> None:
        if run_ms := attempt.assignment.get("run_ms"):
            attempt.context._state.times_out_at = time.monotonic() + run_ms / 1000
            attempt.timer = self._loop.call_later(run_ms / 1000, self.interrupt, attempt, Stop.TIMEOUT)

    @contextlib.contextmanager
    def _untimed(self, attempt: Attempt, limit_s: float) -> Iterator[None]:
        """Starts the attempt's `run_ms` again after the block, here and in the cluster."""
        state = attempt.context._state
        if attempt.timer is None or state.requests.machine_version < SAFE_DEFAULTS_VERSION:
            yield
            return
        attempt.timer.cancel()
        state.progress.move_start(round(limit_s * 1000))
        yield
        state.progress.move_start(0)
        self._limit_time(attempt)

    def interrupt(self, attempt: Attempt, stop: Stop) -> None:
        """Interrupts an attempt's function. An async function is interrupted at its next `await`.

        A cancellation does not interrupt a function that has read `ctx.cancelled`, because such a function stops by itself.
        """
        before, attempt.stop, state = attempt.stop, stop, attempt.context._state
        if attempt.ended:
            return
        if stop is Stop.TIMEOUT:
            state.lose("the attempt took longer than run_ms")
        if attempt.interrupt is not None:
            attempt.interrupt(stop)
            return
        if stop is Stop.LOST:
            self._loop.call_later(CLEANUP_S, self._check_stuck, attempt, CLEANUP_S)
        if stop is Stop.CANCEL:
            state.ask_to_stop()
            if state.root is not None or state.replay is not None:
                return
        if attempt.task is None or state.is_in_thread:
            return
        if stop is Stop.LOST and before is Stop.TIMEOUT:
            return  # The timeout has just interrupted the function, and it is still cleaning up.
        if getattr(attempt.task.get_coro(), "cr_suspended", True) or attempt.task is asyncio.current_task(self._loop):
            attempt.task.cancel()
        else:  # A coroutine that is cancelled before it starts never runs, so nothing would finish the attempt.
            self._loop.call_soon(attempt.task.cancel)
        self._interrupted.add(attempt.task)
        attempt.task.add_done_callback(self._interrupted.discard)

    def _check_stuck(self, attempt: Attempt, after_s: float) -> None:
        """Logs a warning if a function is still running long after its attempt was abandoned.

        An async function is also interrupted again. A thread cannot be interrupted.
        """
        if attempt.ended:
            return
        if attempt.task is not None and not attempt.context._state.is_in_thread:
            attempt.task.cancel()
        log.warning(
            "the function of task %s %s is still running %.0f s after its attempt was abandoned (functions now running: "
            "%d). Its slot, claims and concurrency key stay reserved only for a limited time. Call ctx.check() regularly, or "
            "use isolation='process' so that the agent can kill it.",
            attempt.context.task_type,
            attempt.context.task_id,
            after_s,
            len(self.working),
        )
        self._loop.call_later(after_s * 2, self._check_stuck, attempt, after_s * 3)

    async def wait_until_stopped(self, timeout_s: float) -> None:
        """Waits up to `timeout_s` seconds until no function is running."""
        if self.working:
            self._all_stopped = asyncio.Event()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._all_stopped.wait(), timeout_s)

    async def close(self) -> None:
        """Waits up to `CLOSE_S` seconds for interrupted functions to clean up."""
        self._interrupted.update(self.kept.evict_all())
        if going := [task for task in self._interrupted if not task.done()]:
            await asyncio.wait(going, timeout=CLOSE_S)

    def _spawn(self, attempt: Attempt, work: Coroutine[Any, Any, None]) -> None:
        # Bypass the loop's task factory, which wraps the asyncio tasks that task functions start.
        attempt.task = asyncio.Task(work, loop=self._loop)

    # ---- how functions are called ---------------------------------------------------------------

    async def _prepare(self, attempt: Attempt, large: Mapping[str, str], has_devices: bool) -> None:
        """Does the work that must precede the task function, and then starts the function.

        It fetches large inputs, which arrive as links, and loads values that were offloaded to blobs. If an earlier attempt
        finished without a result, it first waits until the cluster has recorded the start of this one. It also waits for idle
        child processes to give up the attempt's devices.
        """
        try:
            if attempt.assignment.get("confirm_start") and (recorded := attempt.entry.follow_start(self._loop)) is not None:
                await recorded
            if large:
                room = ResultRoom()
                found = await asyncio.gather(*(self._input(attempt, task_id, room) for task_id in large.values()))
                attempt.context.inputs = {**attempt.context.inputs, **dict(zip(large, found, strict=True))}
            if large or "has_blobs" in attempt.assignment:
                await self._load_values(attempt)
            if not has_devices and self._device_room is not None:
                await self._device_room.make_room(attempt.key)
            if attempt.stop is not None:
                raise asyncio.CancelledError
        except BaseException as error:  # noqa: BLE001 — as for a function: this attempt fails, and no other.
            self._end(attempt, ended_by(error, attempt.stop))
            return
        self._begin(attempt)

    async def _input(self, attempt: Attempt, task_id: str, room: ResultRoom) -> Any:
        state = attempt.context._state
        if state.requests.machine_version >= SAFE_DEFAULTS_VERSION:
            return await whole_result(state, task_id, room)
        # The header lets a token that is limited to the type of the attempt's task read the results of other types.
        get = functools.partial(
            self._link.call, "GET", f"/tasks/{task_id}/result", headers={"Taskquorum-Input-Of": attempt.key[0]}
        )
        return (await persist(state.hold, get)).body

    async def _load_values(self, attempt: Attempt) -> None:
        state = attempt.context._state
        checkpoint = attempt.assignment.get("checkpoint")
        try:
            given = [attempt.assignment.get("task_data"), dict(attempt.context.inputs)]
            data, attempt.context.inputs = await persist(state.hold, lambda: load(state.blobs, given))
            if isinstance(checkpoint, OffloadedValue):
                loaded = {"checkpoint": await persist(state.hold, lambda: load(state.blobs, checkpoint))}
                attempt.assignment, state.assignment = {**attempt.assignment, **loaded}, {**state.assignment, **loaded}
        except ValueError as error:
            raise TaskFailed("data_not_readable", str(error), retryable=False) from error
        attempt.assignment = {name: one for name, one in attempt.assignment.items() if name != "has_blobs"} | {"task_data": data}

    def _begin(self, attempt: Attempt) -> None:
        context = attempt.context
        function, awaited, isolated = self._types.get(context.task_type, (None, False, False))
        if unreadable := attempt.assignment.get("unreadable"):
            self._end(attempt, ended_by(TaskFailed("data_not_readable", str(unreadable), retryable=False)))
        elif function is None:
            unknown = TaskFailed(
                "unknown_task_type",
                f"this agent has no function for the task type {context.task_type!r}. Register one with "
                f"@agent.task({context.task_type!r}).",
            )
            self._end(attempt, ended_by(unknown))
        elif isolated:
            self._spawn(attempt, self._isolated(attempt))
        else:
            run = FunctionRun(attempt)
            if self._keeps_functions:
                context._state.keep = MethodType(self._keep, run)  # This binds the run like `functools.partial`, in less time.
            self._spawn(attempt, self._invoke(run, function, awaited))
            run.task = attempt.task

    async def _invoke(self, run: FunctionRun, function: Callable[[Context, Any], Any], is_coroutine: bool) -> None:
        context = run.attempt.context
        data = run.attempt.assignment.get("task_data")
        call = invoke_and_check if context._state.checks_replay else invoke
        calls: set[object] = set()
        unfinished_calls.set(calls)
        try:
            if run.attempt.stop is not None and not context._state.is_cancel_pending:
                raise asyncio.CancelledError  # The attempt was stopped before its function started.
            with sentry_scope():
                if context._state.trace is None:
                    result = await call(context, function, data, is_coroutine)
                else:
                    with running(context):
                        result = await call(context, function, data, is_coroutine)
            ended = await completed(context._state, result)
        except BaseException as error:  # noqa: BLE001 — whatever the function raises ends this attempt, and no other.
            ended = ended_by(error, run.attempt.stop)
            if (retry := self._retries.get(context.task_type)) is not None and run.attempt.stop is None:
                apply_retry(ended, error, retry)
            release_frames([error])
        context._state.release()
        if not run.attempt.ended:
            self._end_after_threads(run.attempt, ended, calls)

    def _end_after_threads(self, attempt: Attempt, ended: Ended, calls: set[object]) -> None:
        """Ends an interrupted attempt only when its plain step functions have returned, because they still use its claims."""
        if calls and (attempt.stop is not None or ended.is_lost):
            attempt.task = None
            self._loop.call_later(THREAD_CHECK_S, self._end_after_threads, attempt, ended, calls)
        else:
            self._end(attempt, ended)

    def _keep(self, run: FunctionRun, suspension: Suspended) -> None:
        """Suspends the attempt, but keeps its function in memory at the point where it is waiting."""
        self.kept.add(run)
        run.attempt.task = None
        self._end(run.attempt, ended_by(suspension))

    def resume(self, attempt: Attempt, run: FunctionRun) -> None:
        """Resumes a function that was kept in memory, as part of the task's next attempt."""
        self.working.add(attempt.key)
        self._limit_time(attempt)
        run.attempt = attempt
        attempt.task = run.task

    async def _isolated(self, attempt: Attempt) -> None:
        try:
            if attempt.stop is not None:
                raise asyncio.CancelledError
            ended = await self._run_isolated(attempt, functools.partial(self._untimed, attempt))
        except BaseException as error:  # noqa: BLE001 — as above.
            ended = ended_by(error, attempt.stop)
        self._end(attempt, ended)

    async def _offload_result(self, attempt: Attempt, ended: Ended, result: bytes) -> None:
        try:
            state = attempt.context._state
            ended.result = await persist(state.hold, lambda: offload(state.blobs, result, "result"))
        except BaseException as error:  # noqa: BLE001 — as for a function.
            ended = ended_by(error, attempt.stop)
        self._end(attempt, ended)

    def _end(self, attempt: Attempt, ended: Ended) -> None:
        if ended.result is not None and len(ended.result) > PAYLOAD_BYTES_MAX and attempt.stop is not Stop.LOST:
            self._spawn(attempt, self._offload_result(attempt, ended, ended.result))
            return
        self.working.discard(attempt.key)
        if self._device_room is not None and attempt.assignment.get("devices"):
            self._device_room.release(attempt.key)
        if self._all_stopped is not None and not self.working:
            self._all_stopped.set()
        attempt.ended = True
        if attempt.timer is not None:
            attempt.timer.cancel()
        self._on_end(attempt, ended)


def _links(inputs: Mapping[str, Any]) -> dict[str, str]:
    """Returns the tasks of the inputs that were too large to be part of the assignment."""
    return {name: str(entry["task_id"]) for name, entry in inputs.items() if "href" in entry}

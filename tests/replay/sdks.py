"""Adapters that run one attempt on the current SDK or on that of an earlier release, loaded into the same process."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import importlib
import inspect
import math
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Protocol
from unittest import mock

from taskquorum.agent.replay import execution
from taskquorum.agent.replay.engine import Replay
from taskquorum.agent.runtime.callers import spawn
from taskquorum.client.long_polls import LongPolls
from taskquorum.common.protocol import SAFE_DEFAULTS_VERSION
from taskquorum.errors import ProblemError, ServerUnreachableError

TaskFunction = Callable[[Any, Any], Any]
STRICT_REPLAY = {"default": None, "strict": True, "failing": True, "lenient": False}
"""The value of `strict_replay` in each mode."""


class Connection(Protocol):
    """The simulated connection from an agent to the cluster."""

    loop: Any

    async def request(
        self, method: str, path: str, body: bytes | None, query: Mapping[str, str], min_revision: int = 0
    ) -> Any: ...
    async def call(self, method: str, path: str, json: Any = None, **options: Any) -> Any: ...


def _lock_link(call: Callable[..., Any], loop: asyncio.AbstractEventLoop) -> tuple[Any, Callable[..., Any]]:
    """Returns the two dependencies of a lock: a fake `Link`, and a function that runs a coroutine from another thread."""
    link = SimpleNamespace(call=call, timeout_s=30.0, clean_up=loop.create_task, closings=0, wait_ms_max=60_000)
    link.long_polls = LongPolls(asyncio.sleep)
    return link, lambda work: asyncio.run_coroutine_threadsafe(work, loop).result()


_MOVED = {
    "agent.attempt": "agent.runner.outcome",
    "agent.exit_guard": "agent.runner.task_factory",
    "agent.invocation": "agent.runner.invocation",
    "agent.callers": "agent.runtime.callers",
    "agent.locks": "agent.attempt.locks",
    "agent.steps.history": "agent.replay.history",
    "agent.steps.failures": "agent.step_errors.failures",
    "agent.steps.replay": "agent.replay.engine",
    "agent.steps.waits": "agent.replay.waits",
}
"""The modules of earlier releases that have another path now."""


def renamed(holder: Any, name: str, earlier_name: str) -> Any:
    return getattr(holder, earlier_name if hasattr(holder, earlier_name) else name)


def _modules(*names: str, moved: Mapping[str, str] = {}) -> SimpleNamespace:
    return SimpleNamespace(
        **{one.rpartition(".")[2]: importlib.import_module(f"taskquorum.{moved.get(one, one)}") for one in names}
    )


_SHARED = (
    "errors",
    "client.task",
    "common.lease",
    "agent.attempt",
    "agent.context",
    "agent.exit_guard",
    "agent.steps.history",
)


class Sdk:
    """The interface through which the driver uses either release of the SDK."""

    def __init__(self, modules: SimpleNamespace) -> None:
        self.modules = modules
        held = modules.lease.LeaseState.HELD
        self.lease = SimpleNamespace(state=lambda *_: held, is_held=lambda *_: True, remaining_s=lambda now: math.inf)

    @property
    def caller_module(self) -> Any:
        """The module that starts threads for plain functions."""
        raise NotImplementedError

    def new_context(self, assignment: Mapping[str, Any], wake: Callable[[], None], link: Connection, histories: Any) -> Any:
        raise NotImplementedError

    def forget(self, loop: asyncio.AbstractEventLoop) -> None:
        """Drops the SDK's references to an abandoned event loop, so that the loop can be garbage collected."""

    def cancel(self, context: Any, running: asyncio.Task[Any]) -> None:
        """Delivers a cancellation to a running attempt, as the agent does."""
        raise NotImplementedError

    def is_suspended_for_wait(self, context: Any) -> bool:
        """Returns True if the attempt is being suspended to wait for a sleep or a child task.

        Always False for the earlier release, which does not guarantee that suspension waits for other branches.
        """
        return False

    def keeping_every_function(self) -> contextlib.AbstractContextManager[Any]:
        """Returns a context in which every waiting function is kept in memory, even if its journal is short."""
        return contextlib.nullcontext()

    def recording_reproducibly(self) -> contextlib.AbstractContextManager[Any]:
        """Returns a context in which steps record the virtual time, and no traceback, which would be slow to format."""
        return contextlib.nullcontext()

    def state_of(self, context: Any) -> Any:
        """Returns the object that has `progress`, `ask_to_stop` and `lose`."""
        raise NotImplementedError

    def run(self, context: Any, function: TaskFunction) -> Awaitable[Any]:
        """Runs the task function and returns its result, or raises the exception that ends the attempt."""
        raise NotImplementedError

    async def _with_own_errors(self, send: Callable[..., Awaitable[Any]], *request: Any, **options: Any) -> Any:
        """Sends a request and converts its errors to the earlier release's own exception classes."""
        try:
            return await send(*request, **options)
        except ProblemError as error:
            raise getattr(self.modules.errors, type(error).__name__)(error.detail, code=error.code, **error.extra) from None
        except ServerUnreachableError as error:
            raise self.modules.errors.ServerUnreachableError(str(error)) from None


class _RecordSender:
    """Takes the place of the agent's `StepSender`."""

    def __init__(self, link: Connection, errors: Any) -> None:
        """`errors` is the module with the exception classes that `link` raises. Each release has its own."""
        self._link = link
        self._failures = (errors.ProblemError, errors.ServerUnreachableError)

    def add(self, source: Any) -> None:
        spawn(self._link.loop, self._send(source))

    async def _send(self, source: Any) -> None:
        if (body := source.take_records()) is not None:
            try:
                response = await self._link.request("POST", f"/tasks/{source.task_id}/steps", body, {})
            except self._failures:
                response = None
            source.on_response(response)


@contextlib.contextmanager
def without_shortcuts() -> Iterator[None]:
    """Turns off the SDK's fast paths for a step that runs alone and for sending records.

    Every step then goes through `Pace`, and every record goes through the journal's own asyncio task.
    """
    with mock.patch.object(Replay, "_is_alone", lambda *_: False), mock.patch.object(CurrentSdk, "has_record_sender", False):
        yield


class CurrentSdk(Sdk):
    has_record_sender = True

    def __init__(self, mode: str, moved: Mapping[str, str] = _MOVED) -> None:
        steps = ("agent.steps.failures", "agent.steps.replay", "agent.steps.waits")
        super().__init__(_modules(*_SHARED, "agent.invocation", "agent.callers", "agent.locks", *steps, moved=moved))
        self._mode = mode

    @property
    def caller_module(self) -> Any:
        return self.modules.callers

    def forget(self, loop: asyncio.AbstractEventLoop) -> None:
        tasks = self.modules.callers._background
        tasks -= {task for task in tasks if task.get_loop() is loop}
        for task in [task for task in execution._running if task.get_loop() is loop]:
            del execution._running[task]
        contexts = self.modules.invocation.running
        contexts -= {context for context in contexts if renamed(context._state, "requests", "calls").loop is loop}

    def cancel(self, context: Any, running: asyncio.Task[Any]) -> None:
        context._state.ask_to_stop()

    def is_suspended_for_wait(self, context: Any) -> bool:
        ledger = getattr(context._state.replay, "ledger", context._state.replay)
        conditions = getattr(getattr(ledger, "ending", None), "question", {}).get("await", {})
        return "until_cluster_us" in conditions or "calls_ended" in conditions

    def keeping_every_function(self) -> contextlib.AbstractContextManager[Any]:
        return mock.patch.object(self.modules.waits, "KEEP_FROM_ENTRIES", 0)

    def recording_reproducibly(self) -> contextlib.AbstractContextManager[Any]:
        patches, modules = contextlib.ExitStack(), self.modules
        patches.enter_context(mock.patch.object(modules.replay.Replay, "wall_ms", lambda one: round(one.loop.time() * 1000)))
        patches.enter_context(mock.patch.object(modules.failures, "with_traceback", lambda recorded, error: recorded))
        return patches

    def new_context(self, assignment: Mapping[str, Any], wake: Callable[[], None], link: Connection, histories: Any) -> Any:
        calls = SimpleNamespace(
            loop=link.loop, agent_id="agent", histories=histories, has_free_slot=lambda: True, request=link.request
        )
        lock_link = _lock_link(link.call, link.loop)
        calls.lock = functools.partial(self.modules.locks.attempt_lock, *lock_link)
        calls.machine_version, calls.has_stream = SAFE_DEFAULTS_VERSION, False
        calls.steps = _RecordSender(link, self.modules.errors) if self.has_record_sender else None
        calls.emit = lambda *event: None  # Steps report their waits to followers.
        context = self.modules.context.Context(assignment, {}, self.lease, wake, calls, strict_replay=STRICT_REPLAY[self._mode])
        context._state.fails_on_warnings = self._mode == "failing"
        return context

    def state_of(self, context: Any) -> Any:
        return context._state

    async def run(self, context: Any, function: TaskFunction) -> Any:
        return await self.modules.invocation.invoke(context, function, None)


class ReleasedSdk(CurrentSdk):
    """The SDK of commit a3fc37f or a later release, imported from the `taskquorum` package in `folder`."""

    def __init__(self, folder: Path, mode: str) -> None:
        with _importing_from(folder):
            super().__init__(mode, {} if (folder / "taskquorum/agent/invocation.py").is_file() else _MOVED)

    def new_context(self, assignment: Mapping[str, Any], wake: Callable[[], None], link: Connection, histories: Any) -> Any:
        request, call = (functools.partial(self._with_own_errors, send) for send in (link.request, link.call))
        return super().new_context(assignment, wake, SimpleNamespace(loop=link.loop, request=request, call=call), histories)


def sdk_in(folder: Path, mode: str) -> Sdk:
    return ReleasedSdk(folder, mode) if any(folder.glob("taskquorum/agent/**/invocation.py")) else EarlierSdk(folder)


class EarlierSdk(Sdk):
    """The SDK of commit b6dcb7e, imported from the `taskquorum` package in `folder`."""

    def __init__(self, folder: Path) -> None:
        if not (folder / "taskquorum/agent/steps/runner.py").is_file():
            raise FileNotFoundError(
                f"{folder} does not contain the package taskquorum of b6dcb7e. Name its folder with --earlier."
            )
        with _importing_from(folder):
            super().__init__(
                _modules(*_SHARED, "agent.attempt_calls", "agent.exceptions", "agent.steps.journal", "agent.steps.plans")
            )

    @property
    def caller_module(self) -> Any:
        return self.modules.plans

    def cancel(self, context: Any, running: asyncio.Task[Any]) -> None:
        context.ask_to_stop()
        running.cancel()

    def new_context(self, assignment: Mapping[str, Any], wake: Callable[[], None], link: Connection, histories: Any) -> Any:
        self.modules.journal.time = SimpleNamespace(monotonic=link.loop.time)
        request = functools.partial(self._with_own_errors, link.request)
        calls = SimpleNamespace(
            step_journal=lambda key: self.modules.journal.StepJournal(request, link.loop, "agent", key, histories)
        )
        calls._link, calls._run = _lock_link(functools.partial(self._with_own_errors, link.call), link.loop)
        calls.lock = functools.partial(self.modules.attempt_calls.Calls.lock, calls)
        return self.modules.context.Context(assignment, {}, self.lease, wake, calls)

    def state_of(self, context: Any) -> Any:
        return context

    async def run(self, context: Any, function: TaskFunction) -> Any:
        """Runs the task function and ends the attempt in the same way as the earlier release's executor."""
        self.modules.context.current.set(context)
        result, raised = None, None
        try:
            call = self.modules.plans.Invoke(function, (context, None))
            result = await (
                function(context, None) if inspect.iscoroutinefunction(function) else self.modules.plans._in_thread(call)
            )
        except GeneratorExit:
            raise
        except BaseException as error:  # noqa: BLE001 — it is raised below, unless a suspension takes its place.
            raised = error
        if (steps := context.step_runner) is not None:
            is_stopped = context.is_stopping()
            has_question = raised is not None and self.modules.attempt.ended_by(raised).question is not None
            if steps.waits.suspension is not None and not has_question and not is_stopped:
                raised = self.modules.exceptions.Suspended({"await": steps.waits.suspension})
            if (settled := steps.close()) is not None and raised is not None and not is_stopped:
                await asyncio.wrap_future(settled)
            steps.cancel()
        if raised is not None:
            raise raised
        return result


@contextlib.contextmanager
def _importing_from(folder: Path) -> Iterator[None]:
    """Imports `taskquorum` from the given folder inside the block, and restores `sys.modules` afterwards."""

    def take_out() -> dict[str, Any]:
        return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] == "taskquorum"}

    own = take_out()
    sys.path.insert(0, str(folder))
    try:
        yield
    finally:
        sys.path.remove(str(folder))
        take_out()
        sys.modules.update(own)

"""Agents: functions of yours that do tasks.

    agent = Agent("http://127.0.0.1:8080", capabilities={"nlp": 0.8}, slots=4)

    @agent.task("summarize")
    async def summarize(ctx, data):
        return {"text": data["text"][:100]}

    agent.run()

An agent needs nothing but HTTP to some server of the cluster, and moves to the next one when its
server fails. `AgentLoop` (loop.py) does the work; this file is what a program declares (docs/agents.md).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import socket
import threading
from collections.abc import Callable, Mapping
from typing import Any, TypeVar, overload

from taskquorum.agent import child_process
from taskquorum.agent.bidding import BidFunction
from taskquorum.agent.config import (
    DEFAULT_SERVER,
    TASK_TYPE_MAX,
    AgentConfig,
    Counts,
    Isolation,
    TaskFunction,
    check_isolation,
)

F = TypeVar("F", bound=Callable[..., Any])
log = logging.getLogger("taskquorum.agent")


class Agent:
    """Task functions by type, and where to run them for."""

    def __init__(
        self,
        servers: str | list[str] = DEFAULT_SERVER,
        *,
        id: str | None = None,
        node_id: str | None = None,
        capabilities: Mapping[str, float] | None = None,
        slots: int = 1,
        resources: Mapping[str, int] | None = None,
        labels: Mapping[str, str] | None = None,
        version: str = "",
        drain_grace_s: float = 30.0,
        token: str | None = None,
        ca: str | None = None,
        isolation: Isolation = "thread",
        task_logs: str = "",
        typed: bool = False,
    ) -> None:
        """`id` defaults to one made of host, process and chance. Raises ValueError for a bad field."""
        self.config = AgentConfig(
            servers=servers,
            id=id or default_agent_id(),
            node_id=node_id,
            capabilities=dict(capabilities or {}),
            slots=slots,
            resources=dict(resources or {}),
            labels=dict(labels or {}),
            version=version,
            drain_grace_s=drain_grace_s,
            token=token,
            ca=ca,
            isolation=isolation,
            task_logs=task_logs,
            typed=typed,
        )
        self.config.validate()
        self.functions: dict[str, TaskFunction] = {}
        self.isolation: dict[str, Isolation] = {}
        """Of the types that name one."""
        self.typed: dict[str, bool] = {}
        """Of the types that say so."""
        self.bidders: dict[str, BidFunction] = {}
        self.counts = Counts()
        self._stop: Callable[[], None] | None = None

    @overload
    def task(self, task_type: F) -> F: ...

    @overload
    def task(
        self, task_type: str | None = None, *, isolation: Isolation | None = None, typed: bool | None = None
    ) -> Callable[[F], F]: ...

    def task(
        self, task_type: F | str | None = None, *, isolation: Isolation | None = None, typed: bool | None = None
    ) -> F | Callable[[F], F]:
        """Registers the function for tasks of this type, by default its name: `@agent.task`, `@agent.task("summarize")`.

        With `isolation="process"` it runs in a process of its own. With `typed=True` its data and result are converted and
        checked by its annotations (docs/types.md). Raises ValueError when the type has a function.
        """

        def register(function: F) -> F:
            self.add(function.__name__ if task_type is None else str(task_type), function, isolation=isolation, typed=typed)
            return function

        if task_type is None or isinstance(task_type, str):
            return register
        if not callable(task_type):
            raise TypeError(f"a task type is text, not {task_type!r}")
        function, task_type = task_type, None
        return register(function)

    def add(
        self, task_type: str, function: TaskFunction, *, isolation: Isolation | None = None, typed: bool | None = None
    ) -> None:
        """What `task` does, without a decorator. Types are ≤ 50 characters."""
        if not isinstance(task_type, str):
            raise TypeError(f"a task type is text, not {task_type!r}")
        if not 0 < len(task_type) <= TASK_TYPE_MAX:
            raise ValueError(f"task type {task_type!r}: 1 to {TASK_TYPE_MAX} characters")
        if not callable(function):
            raise TypeError(f"task type {task_type!r}: {function!r} is no function")
        if task_type in self.functions:
            raise ValueError(f"task type {task_type!r} has a function already")
        if isolation is not None:
            check_isolation(isolation)
            self.isolation[task_type] = isolation
        if typed is not None:
            self.typed[task_type] = typed
        self.functions[task_type] = function

    def prepared_functions(self) -> dict[str, TaskFunction]:
        """The functions as they are called: with conversions where they are typed (the agent calls this).

        Annotations are read now, because they may name classes that are defined below the function. Raises ValueError."""
        prepared = dict(self.functions)
        for name, function in self.functions.items():
            if self.typed.get(name, self.config.typed):
                from taskquorum.agent.typed_function import with_types

                try:
                    prepared[name] = with_types(function)
                except TypeError as error:
                    raise ValueError(f"task type {name!r} is typed: {error}") from error
        return prepared

    def bid(self, task_type: str) -> Callable[[F], F]:
        """Registers the function that answers calls for tasks of this type: it gets a `Call` and returns a `Bid`, or why the
        agent refuses. Without one the agent refuses. Raises ValueError when the type has one."""

        def register(function: F) -> F:
            if task_type in self.bidders:
                raise ValueError(f"task type {task_type!r} has a bidding function already")
            self.bidders[task_type] = function
            return function

        return register

    def run(self) -> Counts:
        """Runs until SIGTERM, SIGINT or `stop()`, then drains; a second signal ends it at once.

        In another thread than the main one, which gets no signals, `stop()` alone ends it. Raises RuntimeError where an event
        loop runs already, as in a notebook: `await agent.serve()` there."""
        if child_process.is_importing():
            return self.counts  # A child process imports the program for its functions.
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            pass
        else:
            raise RuntimeError("an event loop runs here already: use `await agent.serve()`")
        with asyncio.Runner() as runner:
            loop = runner.get_loop()
            working = loop.create_task(self._run_until_signal())
            while True:
                try:
                    return loop.run_until_complete(working)
                except asyncio.CancelledError:
                    log.error("a task's function cancelled all asyncio tasks, the agent's own too: restarting the agent")
                    working = loop.create_task(self._run_until_signal())
                except (SystemExit, KeyboardInterrupt, RuntimeError) as error:
                    if working.done():
                        raise
                    # `loop.stop()`, or an exit from a callback (`loop.call_later(1, sys.exit)`): the loop can go on.
                    log.error("a task's function stopped the agent's event loop (%s): resuming it", type(error).__name__)

    def stop(self) -> None:
        """Ends `run` or `serve` as SIGTERM does: drains, then leaves. From any thread."""
        if self._stop is not None:
            self._stop()

    async def serve(self, stop: asyncio.Event | None = None) -> Counts:
        """Runs in the current event loop until `stop` is set, or `stop()` is called, then drains."""
        from taskquorum.agent.executor import TaskType
        from taskquorum.agent.loop import AgentLoop

        self.config.validate()
        if not self.functions:
            raise ValueError("an agent needs at least one task function")
        types = {
            name: TaskType(function, self.isolation.get(name, self.config.isolation) == "process")
            for name, function in self.prepared_functions().items()
        }
        stop, loop = stop or asyncio.Event(), asyncio.get_running_loop()
        self._stop = lambda: _set_threadsafe(loop, stop)
        try:
            await AgentLoop(self.config, types, self.counts, self.bidders).run(stop)
        finally:
            self._stop = None
        return self.counts

    async def _run_until_signal(self) -> Counts:
        stop = asyncio.Event()
        loop = asyncio.get_running_loop()

        def on_signal(number: int) -> None:
            if stop.is_set():
                log.warning("second signal: exiting without draining")
                os._exit(128 + number)
            stop.set()

        with contextlib.ExitStack() as handlers:
            if threading.current_thread() is threading.main_thread():
                for number in (signal.SIGTERM, signal.SIGINT):
                    try:
                        loop.add_signal_handler(number, on_signal, number)
                    except NotImplementedError:  # The event loops of Windows.
                        before = signal.signal(number, lambda received, _: loop.call_soon_threadsafe(on_signal, received))
                        handlers.callback(signal.signal, number, before)
            return await self.serve(stop)


def _set_threadsafe(loop: asyncio.AbstractEventLoop, stop: asyncio.Event) -> None:
    with contextlib.suppress(RuntimeError):  # The loop has ended meanwhile.
        loop.call_soon_threadsafe(stop.set)


def default_agent_id() -> str:
    """Unique for this process on this machine, and readable in a list."""
    return f"{socket.gethostname()[:64]}-{os.getpid()}-{os.urandom(3).hex()}"

"""The `Agent` class, with which a program registers its task functions and runs them.

    agent = Agent("http://127.0.0.1:8080", capabilities={"nlp": 0.8}, slots=4)

    @agent.task("summarize")
    async def summarize(ctx, data):
        return {"text": data["text"][:100]}

    if __name__ == "__main__":
        agent.run()

An agent only needs HTTP access to one server of the cluster, and switches to the next server if that one fails. This file holds
the public interface (see docs/guides/agents.md). The runtime is `AgentLoop` in worker/loop.py.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import socket
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Any, TypeVar, cast, overload

from taskquorum.agent import mistakes
from taskquorum.agent.bidding import BidFunction
from taskquorum.agent.config import (
    TASK_TYPE_MAX,
    AgentConfig,
    Counts,
    Isolation,
    TaskFunction,
    check_isolation,
)
from taskquorum.agent.isolation import child as child_process
from taskquorum.agent.notices.subscription import Subscription
from taskquorum.agent.retry import Retry
from taskquorum.agent.type_defaults import TypeDefaults
from taskquorum.agent.worker import collector, forks
from taskquorum.agent.worker.environment import apply_environment, apply_pool_environment
from taskquorum.agent.worker.publishing import Publication
from taskquorum.agent.worker.retirement import Retirement
from taskquorum.common.durations import seconds
from taskquorum.common.greenlets import keep_loops_apart
from taskquorum.common.switches import optional_switch, switch
from taskquorum.common.urls import default_servers

F = TypeVar("F", bound=Callable[..., Any])
log = logging.getLogger("taskquorum.agent")


class Agent:
    """A worker that receives tasks from the cluster and runs your functions for them.

    Register a function for each task type with `@agent.task`, then call `run`.

    Example:
        ```python
        agent = Agent()

        @agent.task
        async def greet(ctx, data):
            return f"Hello, {data['name']}!"

        if __name__ == "__main__":
            agent.run()
        ```
    """

    @mistakes.explains_unknown_options
    def __init__(
        self,
        servers: str | list[str] | None = None,
        *,
        id: str | None = None,
        node_id: str | None = None,
        capabilities: Mapping[str, float] | None = None,
        slots: int = 1,
        resources: Mapping[str, int] | None = None,
        labels: Mapping[str, str] | None = None,
        version: str = "",
        drain_grace_s: float | timedelta = 30.0,
        token: str | None = None,
        ca: str | None = None,
        isolation: Isolation = "thread",
        task_logs: str = "",
        typed: bool = False,
        strict_replay: bool | None = None,
        max_tasks: int | None = None,
        max_idle_s: float | timedelta | None = None,
        publish: bool = False,
        record_inputs: bool = False,
        fail_on_warnings: bool | None = None,
        check_replay: bool | None = None,
        pin: bool = False,
        version_wait_s: float | timedelta = 86_400.0,
        set_cuda_visible_devices: bool = False,
    ) -> None:
        """Creates an agent. It does not connect until `run` or `serve` is called.

        Args:
            servers: The URL of a server, or several URLs as a list or a comma-separated string. Defaults to
                `TASKQUORUM_SERVER`, or to `http://127.0.0.1:8080` if that is not set.
            id: A name for the agent that is unique in the cluster, at most 255 characters. The default is built from the host
                name, the process id and a random suffix.
            node_id: The id of the cluster node on the same machine. Draining that node also drains the agent. With one
                server, it defaults to that node. With several, it defaults to `host:HOSTNAME`, which is not a node.
            capabilities: The agent's level for each capability, from 0 to 1, such as `{"nlp": 0.8}`. The scheduler compares these
                levels with each task's requirements.
            slots: The number of tasks that the agent runs at the same time.
            resources: The amount of each resource that the agent offers, such as `{"gpu_milli": 4000}`.
            labels: Key-value pairs that tasks can use to select agents.
            version: The version of your agent code. With a version, the agent hands a task back if it cannot
                replay the steps that another version has recorded (see docs/guides/updating-agents.md).
            drain_grace_s: How many seconds running tasks get to finish at shutdown before they go back to the queue.
            token: An access token with the `work` scope. Defaults to `TASKQUORUM_TOKEN`.
            ca: The path of the CA certificate (PEM) used to verify the servers. Defaults to `TASKQUORUM_CA`.
            isolation: Where task functions run. With `"thread"`, async functions run on the agent's event loop and plain
                functions run in threads. With `"process"`, each task runs in a child process.
            task_logs: A `logging` level such as `"INFO"`. Records of at least this level that a task function logs are copied to
                the task's log.
            typed: Whether to convert and validate task data and results using the functions' type annotations.
            strict_replay: Whether a replay that may be incorrect fails the task instead of adding a warning to it. By default
                it does, unless the task began without strict replay. `TASKQUORUM_STRICT_REPLAY` also sets this option.
            max_tasks: The agent leaves after it has run this many tasks. Every attempt counts, including one that fails or
                waits.
            max_idle_s: The agent leaves after it has had no task to run for this many seconds.
            publish: Whether to publish all task types, so that MCP clients list them as tools (see `task`).
            record_inputs: Whether steps and model calls record their arguments, so that the dashboard can show them.
            fail_on_warnings: Whether every replay warning fails the task, including those that strict replay allows. Defaults to
                `TASKQUORUM_FAIL_ON_WARNINGS`.
            check_replay: Whether to replay each task that has steps once after its function returns, and warn about any
                difference. Code outside steps then runs one more time. Defaults to `TASKQUORUM_CHECK_REPLAY`.
            pin: Whether a task and its children stay with this `version`, from the first step or checkpoint on.
            version_wait_s: How many seconds a task that was handed back waits for another version before it fails.
            set_cuda_visible_devices: Whether to set `CUDA_VISIBLE_DEVICES` so that each task sees only its own GPUs. All task
                functions must then have `isolation="process"` (see docs/guides/agents.md).

        Raises:
            ValueError: An argument is invalid.
        """
        self.config = AgentConfig(
            servers=default_servers() if servers is None else servers,
            id=id or default_agent_id(),
            node_id=node_id,
            capabilities=_as_dict("capabilities", capabilities, "{'nlp': 0.8}"),
            slots=slots,
            resources=_as_dict("resources", resources, "{'gpu_milli': 1000}"),
            labels=_as_dict("labels", labels, "{'region': 'eu'}"),
            version=version,
            pin=pin,
            version_wait_s=seconds(version_wait_s),
            drain_grace_s=seconds(drain_grace_s),
            token=token,
            ca=ca,
            isolation=isolation,
            task_logs=task_logs,
            typed=typed,
            strict_replay=optional_switch(strict_replay, "TASKQUORUM_STRICT_REPLAY"),
            fail_on_warnings=switch(fail_on_warnings, "TASKQUORUM_FAIL_ON_WARNINGS"),
            check_replay=switch(check_replay, "TASKQUORUM_CHECK_REPLAY"),
            max_tasks=max_tasks,
            max_idle_s=seconds(max_idle_s),
            publish=publish,
            record_inputs=record_inputs,
            set_cuda_visible_devices=set_cuda_visible_devices,
        )
        self.config.validate()
        self.functions: dict[str, TaskFunction] = {}
        self.isolation: dict[str, Isolation] = {}
        """The isolation mode of each task type that overrides the agent's default."""
        self.typed: dict[str, bool] = {}
        """The `typed` setting of each task type that overrides the agent's default."""
        self._publications: dict[str, Publication | None] = {}
        """The task types that override the agent's `publish` setting. None means that the type is not published."""
        self._defaults: dict[str, TypeDefaults] = {}
        self._subscriptions: dict[str, Subscription] = {}
        self.bidders: dict[str, BidFunction] = {}
        self.counts = Counts()
        self._stop: Callable[[], None] | None = None
        self._has_ended_during_import = False

    @overload
    def task(self, task_type: F) -> F: ...

    @overload
    def task(
        self,
        task_type: str | None = None,
        *,
        isolation: Isolation | None = None,
        typed: bool | None = None,
        publish: bool | None = None,
        description: str | None = None,
        input_schema: Mapping[str, Any] | None = None,
        record_inputs: bool | None = None,
        fail_on_warnings: bool | None = None,
        retry: Retry | int | None = None,
        timeout: float | timedelta | None = None,
        on: str | Collection[str] | None = None,
        of: str | Collection[str] | None = None,
    ) -> Callable[[F], F]: ...

    @mistakes.explains_unknown_options
    def task(
        self,
        task_type: F | str | None = None,
        *,
        isolation: Isolation | None = None,
        typed: bool | None = None,
        publish: bool | None = None,
        description: str | None = None,
        input_schema: Mapping[str, Any] | None = None,
        record_inputs: bool | None = None,
        fail_on_warnings: bool | None = None,
        retry: Retry | int | None = None,
        timeout: float | timedelta | None = None,
        on: str | Collection[str] | None = None,
        of: str | Collection[str] | None = None,
    ) -> F | Callable[[F], F]:
        """Decorator that registers a function to run the tasks of one type.

        Use it as `@agent.task` or as `@agent.task("summarize")`. The function can be async or plain. It is called with the task's
        `Context` and the task's data, and its return value becomes the task's result.

        Args:
            task_type: The task type, at most 50 characters. Defaults to the function's name.
            isolation: Overrides the agent's `isolation` for this function. With `"process"`, the function runs in a child
                process.
            typed: Overrides the agent's `typed` for this function. If true, the task's data and result are converted and
                validated using the function's annotations (see docs/guides/types.md).
            publish: Overrides the agent's `publish` for this function. A published task type appears as a tool in MCP clients.
                If its schema comes from the annotation of `data`, the function is typed unless you pass `typed=False`.
            description: Publishes the task type with this description instead of the function's docstring.
            input_schema: Publishes the task type with this JSON Schema instead of the schema of the annotation of `data`.
            record_inputs: Overrides the agent's `record_inputs` for this function.
            fail_on_warnings: Overrides the agent's `fail_on_warnings` for this function.
            retry: The maximum number of attempts, or a `Retry` policy, for the tasks that have no `retry` of their own.
            timeout: How long one attempt may run, in seconds or as a `timedelta`, for the tasks that have no `run_ms`.
            on: Makes the function a handler, which gets a task for each event of these kinds: `"failed"`, `"question"` or
                `"budget"` (see docs/guides/handlers.md).
            of: Limits a handler to the failures and questions of these task types.

        Returns:
            The function itself, or a decorator if no function was passed.

        Raises:
            TypeError: The task type is not a string.
            ValueError: The task type is empty, too long or already registered.
        """
        if not isinstance(cast(object, self), Agent):
            raise TypeError("@Agent.task was used on the class. Create an agent with `agent = Agent()`, and use @agent.task.")

        def register(function: F) -> F:
            name = function.__name__ if task_type is None else str(task_type)
            self.add(
                name,
                function,
                isolation=isolation,
                typed=typed,
                publish=publish,
                description=description,
                input_schema=input_schema,
                record_inputs=record_inputs,
                fail_on_warnings=fail_on_warnings,
                retry=retry,
                timeout=timeout,
                on=on,
                of=of,
            )
            return function

        if task_type is None or isinstance(task_type, str):
            return register
        if not callable(task_type):
            raise TypeError(f"the task type must be a string, got {task_type!r}. Use @agent.task or @agent.task('name').")
        function, task_type = task_type, None
        return register(function)

    def add(
        self,
        task_type: str,
        function: TaskFunction,
        *,
        isolation: Isolation | None = None,
        typed: bool | None = None,
        publish: bool | None = None,
        description: str | None = None,
        input_schema: Mapping[str, Any] | None = None,
        record_inputs: bool | None = None,
        fail_on_warnings: bool | None = None,
        retry: Retry | int | None = None,
        timeout: float | timedelta | None = None,
        on: str | Collection[str] | None = None,
        of: str | Collection[str] | None = None,
    ) -> None:
        """Registers a function to run the tasks of one type. This is `task` without the decorator syntax.

        Args:
            task_type: The task type, at most 50 characters.
            function: An async or plain function that takes `(ctx, data)`.
            isolation: Overrides the agent's `isolation` for this function.
            typed: Overrides the agent's `typed` for this function.
            publish: Overrides the agent's `publish` for this function.
            description: Publishes the task type with this description instead of the function's docstring.
            input_schema: Publishes the task type with this JSON Schema instead of the schema of the annotation of `data`.
            record_inputs: Overrides the agent's `record_inputs` for this function.
            fail_on_warnings: Overrides the agent's `fail_on_warnings` for this function.
            retry: The maximum number of attempts, or a `Retry` policy, for the tasks that have no `retry` of their own.
            timeout: How long one attempt may run, in seconds or as a `timedelta`, for the tasks that have no `run_ms`.
            on: Makes the function a handler, which gets a task for each event of these kinds: `"failed"`, `"question"` or
                `"budget"` (see docs/guides/handlers.md).
            of: Limits a handler to the failures and questions of these task types.

        Raises:
            TypeError: The task type is not a string, or `function` is not callable.
            ValueError: The task type is empty, too long or already registered.
        """
        if not isinstance(task_type, str):
            raise TypeError(f"the task type must be a string, got {task_type!r}. Call agent.add('name', function).")
        if not 0 < len(task_type) <= TASK_TYPE_MAX:
            raise ValueError(f"the task type must have 1 to {TASK_TYPE_MAX} characters, got {task_type!r}")
        if not callable(function):
            raise TypeError(
                f"the task type {task_type!r} needs a function, got {function!r}. Pass the function itself, without calling it."
            )
        if task_type in self.functions:
            raise ValueError(
                f"a function is already registered for the task type {task_type!r}. Rename one of the functions, or give "
                "it another type with @agent.task('name')."
            )
        subscription = None if on is None and of is None else Subscription.of(on, of)
        if retry is not None or timeout is not None:
            self._defaults[task_type] = TypeDefaults.of(retry, timeout)
        if publish is False:
            self._publications[task_type] = None
        elif publish or description is not None or input_schema is not None:
            self._publications[task_type] = Publication(description, input_schema)
        if isolation is not None:
            check_isolation(isolation)
            self.isolation[task_type] = isolation
        if typed is not None:
            self.typed[task_type] = typed
        if record_inputs is not None:
            self.config.record_inputs_by_type[task_type] = record_inputs
        if fail_on_warnings is not None:
            self.config.fail_on_warnings_by_type[task_type] = fail_on_warnings
        if not child_process.is_importing():
            mistakes.warn_about_function(task_type, function)
        if subscription is not None:
            self._subscriptions[task_type] = subscription
        self.functions[task_type] = function

    def prepared_functions(self) -> dict[str, TaskFunction]:
        """Returns the task functions, with each typed function wrapped to convert its data and result (the agent calls this).

        Annotations are resolved here rather than at registration, because they may refer to classes defined below the function.

        Raises:
            ValueError: The annotations of a typed function cannot be resolved or are not supported.
        """
        prepared = dict(self.functions)
        for name, function in self.functions.items():
            publication = self._publication(name)
            has_typed_schema = publication is not None and publication.input_schema is None
            if self.typed.get(name, self.config.typed or has_typed_schema):
                from taskquorum.agent.runner.typed_function import data_type, with_types

                is_asked_for = self.typed.get(name, self.config.typed)
                try:
                    if is_asked_for or data_type(function) is not Any:
                        prepared[name] = with_types(function)
                except TypeError as error:
                    raise ValueError(
                        f"the task type {name!r} has {'typed' if is_asked_for else 'publish'}=True, but its annotations cannot "
                        f"be used: {error}"
                    ) from error
        return prepared

    def _publication(self, task_type: str) -> Publication | None:
        return self._publications.get(task_type, Publication() if self.config.publish else None)

    def _publication_bodies(self) -> dict[str, bytes]:
        bodies = {}
        for name, function in self.functions.items():
            if (publication := self._publication(name)) is not None:
                try:
                    bodies[name] = publication.to_wire(function)
                except TypeError as error:
                    raise ValueError(f"the task type {name!r} cannot be published: {error}") from error
        return bodies

    def bid(self, task_type: str) -> Callable[[F], F]:
        """Decorator that registers a function to bid for the tasks of one type.

        The function receives a `Call` and returns either a `Bid` or a string that explains why the agent declines. An agent
        declines all calls for a task type that has no bid function.

        Args:
            task_type: The task type to bid for.

        Returns:
            A decorator that returns the function unchanged.

        Raises:
            ValueError: The task type already has a bid function.
        """
        if callable(cast(object, task_type)):
            log.warning("@agent.bid was used without a task type, so no bid function is registered. Write @agent.bid('type').")

        def register(function: F) -> F:
            if task_type in self.bidders:
                raise ValueError(f"a bid function is already registered for the task type {task_type!r}. Remove one of the two.")
            self.bidders[task_type] = function
            return function

        return register

    def run(self) -> Counts:
        """Connects to the cluster and runs tasks until the agent is stopped or reaches `max_tasks` or `max_idle_s`.

        On SIGTERM, SIGINT or `stop()`, the agent stops accepting tasks and waits up to `drain_grace_s` for the running ones. A
        second signal exits immediately. Only the main thread receives signals, so in any other thread use `stop()`.

        The `TASKQUORUM_AGENT_*` environment variables override the constructor's arguments (see docs/guides/agents.md).

        Returns:
            The number of attempts that completed, failed, were rejected or were lost.

        Raises:
            RuntimeError: An event loop is already running in this thread, as in a notebook. Use `await agent.serve()` instead.
            ValueError: No task function is registered, or an environment variable is invalid.
            ProblemError: The cluster rejected the agent, for example because its token is invalid.
            ServerUnreachableError: The cluster was unreachable when `max_idle_s` had passed.
        """
        if child_process.is_importing() or forks.is_loading_main_module():
            return self.counts  # A child process imports the program only to load its functions.
        keep_loops_apart()
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            pass
        else:
            raise RuntimeError("agent.run() cannot be called while an event loop is running. Use `await agent.serve()` instead.")
        if self._has_ended_during_import:
            # The module called run() while it was being imported, and that run was stopped or reached a limit. `taskquorum agent`
            # calls run() again after the import, so return at once to let the process exit.
            self._has_ended_during_import = False
            return self.counts
        is_importing = mistakes.warn_if_importing()
        apply_environment(self.config)
        retirement = Retirement(self.config)
        self.config.validate()
        stop = asyncio.Event()  # It outlives a restart, so that a restart cannot undo a request to stop.
        with (
            collector.room_for(int(self.config.slots)),
            asyncio.Runner() as runner,
            self._stopped_by(stop, loop := runner.get_loop()),
        ):
            working = loop.create_task(self._run_until_signal(stop, is_importing, retirement))
            while True:
                try:
                    return loop.run_until_complete(working)
                except asyncio.CancelledError:
                    log.error(
                        "a task function cancelled every asyncio task, including the agent's own, so the agent is "
                        "restarting. Cancel only the asyncio tasks that the function created."
                    )
                    working = loop.create_task(self._run_until_signal(stop, is_importing, retirement))
                except (SystemExit, KeyboardInterrupt, RuntimeError) as error:
                    if working.done():
                        raise
                    # A task called `loop.stop()` or exited from a callback, as in `loop.call_later(1, sys.exit)`. The loop is
                    # still usable.
                    log.error(
                        "a task function stopped the agent's event loop (%s), so the agent is resuming it. Remove calls "
                        "to loop.stop() and sys.exit() from task code.",
                        type(error).__name__,
                    )

    def stop(self) -> None:
        """Stops `run` or `serve` gracefully, as SIGTERM does. Can be called from any thread."""
        if self._stop is not None:
            self._stop()

    async def serve(self, stop: asyncio.Event | None = None) -> Counts:
        """Runs the agent on the current event loop. This is the async counterpart of `run`, and it installs no signal handlers.

        Args:
            stop: An event that stops the agent gracefully when it is set. Calling `stop()` has the same effect.

        Returns:
            The number of attempts that completed, failed, were rejected or were lost.

        Raises:
            ValueError: No task function is registered.
            ProblemError: The cluster rejected the agent, for example because its token is invalid.
            ServerUnreachableError: The cluster was unreachable when `max_idle_s` had passed.
        """
        if forks.is_loading_main_module():
            return self.counts  # A child process imports the program only to load its functions.
        stop = stop or asyncio.Event()
        apply_pool_environment(self.config)
        keep_loops_apart()
        with self._stopped_by(stop, asyncio.get_running_loop()):
            return await self._serve(stop, Retirement(self.config))

    @contextlib.contextmanager
    def _stopped_by(self, stop: asyncio.Event, loop: asyncio.AbstractEventLoop) -> Iterator[None]:
        """Makes the method `stop` set the event, until the block exits."""
        self._stop = lambda: _set_threadsafe(loop, stop)
        try:
            yield
        finally:
            self._stop = None

    async def _serve(self, stop: asyncio.Event, retirement: Retirement) -> Counts:
        from taskquorum.agent.runner.executor import TaskType
        from taskquorum.agent.worker.loop import AgentLoop

        self.config.validate()
        if not self.functions:
            raise ValueError("the agent has no task functions. Register at least one with @agent.task before starting the agent.")
        types = {
            name: TaskType(
                function, self.isolation.get(name, self.config.isolation) == "process", self._defaults.get(name, TypeDefaults())
            )
            for name, function in self.prepared_functions().items()
        }
        shared_types = [name for name, kind in types.items() if not kind.isolated]
        if self.config.set_cuda_visible_devices and shared_types:
            raise ValueError(
                f"CUDA_VISIBLE_DEVICES cannot be set for each task, because the tasks of the type {shared_types[0]!r} share the "
                "agent's process. Use isolation='process' (--isolation process), or read ctx.devices instead."
            )
        publications = self._publication_bodies()
        await AgentLoop(self.config, types, self.counts, self.bidders, retirement, publications, self._subscriptions).run(stop)
        return self.counts

    # Hide these methods from type checkers, which would otherwise accept any attribute of an agent and any call of it.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            raise AttributeError(mistakes.missing_agent_attribute(self, name), name=name, obj=self)

        def __call__(self, *arguments: Any, **options: Any) -> Any:
            raise TypeError("an Agent is not callable. Use @agent.task to register a function, and agent.run() to start it.")

    async def _run_until_signal(self, stop: asyncio.Event, is_importing: bool, retirement: Retirement) -> Counts:
        loop = asyncio.get_running_loop()

        def on_signal(number: int) -> None:
            if stop.is_set():
                log.warning("received a second signal; exiting without waiting for running tasks")
                os._exit(128 + number)
            self._has_ended_during_import = is_importing
            stop.set()

        with contextlib.ExitStack() as handlers:
            if threading.current_thread() is threading.main_thread():
                handlers.enter_context(forks.with_default_signals())
                for number in (signal.SIGTERM, signal.SIGINT):
                    try:
                        loop.add_signal_handler(number, on_signal, number)
                    except NotImplementedError:  # Event loops on Windows do not support signal handlers.
                        before = signal.signal(number, lambda received, _: loop.call_soon_threadsafe(on_signal, received))
                        handlers.callback(signal.signal, number, before)
            counts = await self._serve(stop, retirement)
        if is_importing and retirement.due.is_set():
            self._has_ended_during_import = True
        return counts


def _as_dict[V](option: str, given: Mapping[str, V] | None, example: str) -> dict[str, V]:
    try:
        return dict(given or {})
    except (TypeError, ValueError) as error:
        raise type(error)(f"{option} must be a dictionary such as {example}, got {given!r:.100}") from None


def _set_threadsafe(loop: asyncio.AbstractEventLoop, stop: asyncio.Event) -> None:
    with contextlib.suppress(RuntimeError):  # The event loop has already been closed.
        loop.call_soon_threadsafe(stop.set)


def default_agent_id() -> str:
    """Returns a readable agent id made of the host name, the process id and a random suffix."""
    return f"{socket.gethostname()[:64]}-{os.getpid()}-{os.urandom(3).hex()}"

"""Defines `TaskEnvironment`, which runs a task function without a cluster for unit tests.

The function gets the real `Context` and the real replay engine. Only the server is replaced by an in-memory version. All data and
results pass through JSON, and time in which the task only waits is skipped.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections import Counter
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping, Sequence
from copy import deepcopy
from datetime import timedelta
from itertools import islice, tee
from typing import Any, Final, NamedTuple, cast, get_args

from taskquorum.agent.agent import Agent
from taskquorum.agent.config import TaskFunction
from taskquorum.agent.context import Context
from taskquorum.agent.devices import GPU_RESOURCE
from taskquorum.agent.runner import task_factory as exit_guard
from taskquorum.agent.runner.typed_function import with_types
from taskquorum.agent.runtime.callers import running_loop, spawn
from taskquorum.agent.steps.key_reads import is_read_row
from taskquorum.agent.steps.task_types import unlisted_type
from taskquorum.client.task import Dag, MaxCost, max_cost_to_wire
from taskquorum.common.arrays import data_for
from taskquorum.common.json_values import decode, encode_bounded
from taskquorum.common.money import DEFAULT_CURRENCY, MONEY, parse_amounts
from taskquorum.common.offloading import load
from taskquorum.common.protocol import OFFLOADED_BYTES_MAX
from taskquorum.common.rewind import is_input_row
from taskquorum.common.task_history import TaskHistory
from taskquorum.common.typed_values import convert
from taskquorum.common.wrapped_floats import round_trip, unwrapped
from taskquorum.testing.crash_check import check_crashes
from taskquorum.testing.exceptions import Crashed as Crashed
from taskquorum.testing.exceptions import InputRequired as InputRequired
from taskquorum.testing.exceptions import MissingChild as MissingChild
from taskquorum.testing.graph_child import GraphFunction
from taskquorum.testing.interference import AtNames, Interference
from taskquorum.testing.loops import background_loop, run_on_shared_loop
from taskquorum.testing.memory_attempt import as_json
from taskquorum.testing.memory_blobs import MemoryBlobs
from taskquorum.testing.memory_session import MemorySession
from taskquorum.testing.memory_task import to_show
from taskquorum.testing.scheduler import Scheduler
from taskquorum.testing.simulated_task import SimulatedTask, labels_of
from taskquorum.testing.step_retry import reopen_for_retry

ATTEMPTS_MAX: Final = 2_000
"""A run raises RuntimeError if its function is suspended this many times."""
_EARLY_ANSWERS_MAX: Final = 64
"""Maximum number of answers that `TaskEnvironment.context` reads in advance from each iterator in `answers`.

They are read early so that `ctx.input` has a value before the function asks its first question.
"""


class Child(NamedTuple):
    """A child task that the function has awaited with `ctx.call` or `ctx.gather`.

    A graph has the type `dag`, and its members are the `calls` of its environment.
    """

    task_type: str
    data: Any
    environment: TaskEnvironment
    """The environment in which the child ran, for inspecting its steps, logs and output."""


class TaskEnvironment:
    """Runs a task function in memory, for unit tests. No cluster is needed, and sleeps take no real time.

    One environment represents one task. After `run`, its attributes show what the task's attempts have done.

    Example:
        ```python
        environment = TaskEnvironment(answers={"Publish?": True})
        assert environment.run(publish, {"title": "Hello"}) == "published"
        ```

    Attributes:
        logs: The lines of the task's log.
        progress: The `(fraction, message)` pairs that were reported with `ctx.progress`.
        calls: The child tasks that were awaited, each with `task_type`, `data` and its own `environment`.
    """

    def __init__(
        self,
        *,
        inputs: Mapping[str, Any] | None = None,
        checkpoint: Any = None,
        answers: Mapping[str, Any] | None = None,
        keys: Mapping[str, Any] | None = None,
        children: Mapping[str, Any] | Agent | None = None,
        budget: Mapping[str, int | str] | None = None,
        max_cost: MaxCost | None = None,
        held_locks: Collection[str] = (),
        attempt: int = 1,
        quota: str | None = None,
        task_type: str = "test",
        typed: bool = False,
        strict_replay: bool | None = None,
        fail_on_warnings: bool = False,
        check_replay: bool = True,
        session: MemorySession | None = None,
        devices: Sequence[int] = (),
        task_types: Sequence[Mapping[str, Any]] = (),
    ) -> None:
        """Sets up the task's inputs and its simulated surroundings.

        Args:
            inputs: The value of `ctx.inputs`.
            checkpoint: The checkpoint with which the first attempt starts.
            answers: The answers to questions and signals, keyed by name or prompt. Use an iterator to give several answers in
                turn.
            keys: The values that `ctx.read` returns, by key.
            children: A function, a result or an exception for each type of child task. Pass an `Agent` to use its task functions.
            budget: The limits for `ctx.spend` and for the estimates of steps. Money can be text, such as `"0.50 USD"`.
            max_cost: The most that the task and its children may spend, as in `Task`. A child's own `max_cost` applies too.
            held_locks: The names of locks that other owners hold. Acquiring one raises ConflictError immediately.
            attempt: The number of the first attempt.
            quota: The value of `ctx.quota`.
            task_type: The value of `ctx.task_type`.
            typed: Whether to convert data and results using the function's annotations, as in `Agent`.
            strict_replay: Whether a replay that may be incorrect fails the task, as in `Agent`.
            fail_on_warnings: Whether every replay warning fails the task, as in `Agent`.
            check_replay: Whether to replay the function once after it has returned and warn about differences, as in `Agent`.
                Code outside steps then runs one more time.
            session: Makes the task a turn of this session. The turn's changes are applied to it when `run` completes.
            devices: The value of `ctx.devices`. Child tasks have no devices.
            task_types: Further fields for the result of `ctx.task_types`, such as `capabilities`, each with the type's `name`.
        """
        self.inputs = dict(inputs or {})
        self.answers = dict(answers or {})
        self.keys = dict(keys or {})
        self.children = children.prepared_functions() if isinstance(children, Agent) else dict(children or {})
        self.task_types = _described_types(children or {}, task_types)
        self.budget = parse_amounts(budget or {}, DEFAULT_CURRENCY)
        self.max_cost = _limits_of(max_cost)
        """The task's own limits by unit, with money in millionths. Change them to continue a task that has reached one."""
        self.held_locks = set(held_locks)
        self.strict_replay = strict_replay
        self.fail_on_warnings = fail_on_warnings
        self.check_replay = check_replay
        self.checkpoint = round_trip(checkpoint, "checkpoint")
        """The checkpoint that was saved last."""
        self.attempts = 0
        """Number of times the task function has been started."""
        self.logs: list[str] = []
        self.progress: list[tuple[float, str | None]] = []
        self.output: list[str] = []
        """The strings that were passed to `ctx.emit`."""
        self.custom_events: list[tuple[str, Any]] = []
        """The kind and the value of each event that was emitted with `ctx.emit(value, kind=...)`."""
        self.locks: list[str] = []
        """The names of the locks, in the order in which they were acquired."""
        self.expanded: list[Mapping[str, Any]] = []
        """The child tasks that the last attempt added with `ctx.expand`, in the API's format. They are not run."""
        self.calls: list[Child] = []
        self.blobs = MemoryBlobs()
        """The in-memory blob store. `blobs.add(content)` creates a `Blob` for the function, and `blobs[blob]` returns a blob's
        bytes.
        """
        self._options: dict[str, Any] = {"attempt": attempt, "quota": quota, "task_type": task_type, "typed": typed}
        self._options["devices"] = list(devices)
        self._has_typed_children = typed and not isinstance(children, Agent)
        self._task = SimulatedTask(self, task_type, quota, attempt)
        self.session = session
        if session is not None:
            self._task.assigned = {"session": session.id}
        if devices:
            self._task.assigned = {**self._task.assigned, "devices": {GPU_RESOURCE: list(devices)}}
        self._signals: list[tuple[str, Any]] = []
        self._patience_s = 0.0
        self._history: TaskHistory | None = None

    @classmethod
    def from_history(cls, history: TaskHistory | str | os.PathLike[str], **options: Any) -> TaskEnvironment:
        """Returns an environment that continues a real task from its recorded steps (see docs/guides/replay.md).

        Unlike `replay`, `run` then calls the functions of the steps that have no result, including the step that has failed. It
        uses the task's own data unless you pass other data.

        Args:
            history: A history from `Client.history`, or the path of a file from `taskquorum history`.
            **options: The arguments of `TaskEnvironment`, such as `answers` and `children`.
        """
        loaded = history if isinstance(history, TaskHistory) else TaskHistory.load(history)
        environment = cls(**options)
        environment._restore(loaded)
        store = environment._task.memory.store
        if loaded.task["status"] in ("failed", "cancelled"):
            reopen_for_retry(store)
        for entry in [entry for entry, row in store.rows.items() if row["status"] == "called"]:
            store.reopen(entry, status="open")  # The child runs in the cluster, so the function has to start it again here.
        return environment

    def _restore(self, history: TaskHistory) -> None:
        self._restore_inputs(history)
        if self.checkpoint is None:
            self.checkpoint = unwrapped(history.task.get("checkpoint"))
        self._task.memory.restore(history.task, history.journal)

    def _restore_inputs(self, history: TaskHistory) -> None:
        task = history.task
        self._history = history
        self.inputs = {**history.inputs, **self.inputs}
        self.keys = {**history.keys, **self.keys}
        for content in history.blobs.values():
            self.blobs.add(content)
        names = ("tenant", "deadline", "due_at", "session", "forked_session")
        self._task.assigned = {**self._task.assigned, **{name: task[name] for name in names if name in task}}

    # ---- what the task has done -------------------------------------------------------------------

    @property
    def journal(self) -> list[Mapping[str, Any]]:
        """All journal entries, in the format of `Client.steps`. Unlike `steps`, this includes questions, signals and reads."""
        return [row for row in self._task.memory.store.shown_rows if not is_input_row(row)]

    @property
    def steps(self) -> list[Mapping[str, Any]]:
        """The recorded steps, effects, sleeps and children, each with `name`, `key`, `n`, `status`, and `result` or `error`."""
        calls = [row for row in self.journal if row.get("kind") not in ("question", "signal") and not is_read_row(row)]
        return [row for row in calls if row["status"] != "open"]

    @property
    def questions(self) -> list[Mapping[str, Any]]:
        """The open questions and signal waits, oldest first, each with `id`, `name`, and `prompt` or `signal`."""
        return list(self._task.memory.open_questions)

    @property
    def warnings(self) -> list[Mapping[str, str]]:
        """The warnings that were attached to the task, each with `code` and `message`."""
        return list(self._task.memory.store.warnings)

    @property
    def sleeps(self) -> list[float]:
        """The length of each sleep in seconds. Replaying a sleep does not list it again."""
        return list(self._task.sleeps)

    @property
    def cost(self) -> dict[str, int]:
        """The total reported with `add_cost`, by unit. It includes steps, crashed attempts and child tasks.

        A step that reports nothing is not included, although its estimate counts against `budget` and `max_cost`.
        """
        total = self._task.settled_cost + Counter({} if self._task.attempt is None else self._task.attempt.context.cost)
        for child in self.calls:
            total.update(child.environment.cost)
        return dict(total)

    @property
    def quality(self) -> float | None:
        """The value from `ctx.set_quality`. None if the function set none, or if its last attempt ended without a result."""
        attempt = self._task.live_attempt
        return self._task.quality if attempt is None else attempt.state.quality

    # ---- running the function ---------------------------------------------------------------------

    def run(
        self,
        function: TaskFunction,
        data: Any = None,
        *,
        crash_after: str | None = None,
        crash_during: str | None = None,
        cancel_after: str | None = None,
    ) -> Any:
        """Runs the task function to completion, replaying it after each suspension as a cluster would.

        Failures are not retried. If the function raises, this method raises too, and calling `run` again starts the next attempt.

        Args:
            function: The task function, async or plain.
            data: The task's data. None stays None here, whereas a node turns it into `{}`.
            crash_after: Simulates a crash just after the step, effect, sleep or child task with this name is recorded.
            crash_during: Simulates a crash after the step or effect with this name has run, but before it is recorded.
            cancel_after: Cancels the task after the step with this name is recorded, or while the task waits for the sleep, child
                task, question or signal with this name.

        Returns:
            The function's result as a JSON value, or converted to its return type if `typed` is true.

        Raises:
            Crashed: The attempt crashed as requested.
            InputRequired: The task is waiting for an answer that the test has not given.
        """
        return _run_to_end(self._run(function, data, AtNames(crash_after, crash_during, cancel_after)), "run_async")

    async def run_async(
        self,
        function: TaskFunction,
        data: Any = None,
        *,
        crash_after: str | None = None,
        crash_during: str | None = None,
        cancel_after: str | None = None,
    ) -> Any:
        """The async version of `run`, for use in async tests. It takes the same arguments."""
        return await self._run(function, data, AtNames(crash_after, crash_during, cancel_after))

    def run_with_crashes(
        self, function: TaskFunction, data: Any = None, *, before_each: Callable[[], object] | None = None
    ) -> Any:
        """Checks that the task function behaves the same wherever its agent crashes.

        The function is run once normally, and then again with a crash before and after each journal write. Afterwards, this
        environment shows the first run. The other runs use copies of it.

        Args:
            function: The task function, async or plain.
            data: The task's data.
            before_each: Called before each run, to reset any fakes that the steps use.

        Returns:
            The result of the first run.

        Raises:
            ReplayMismatch: A run had a different result, different recorded steps or a new warning. The message says where it
                crashed.
        """
        return _run_to_end(self.run_with_crashes_async(function, data, before_each=before_each), "run_with_crashes_async")

    async def run_with_crashes_async(
        self, function: TaskFunction, data: Any = None, *, before_each: Callable[[], object] | None = None
    ) -> Any:
        """The async version of `run_with_crashes`, for use in async tests. It takes the same arguments."""
        if self.attempts:
            raise RuntimeError(
                f"run_with_crashes needs an unused environment, but this one has already run {self.attempts} attempts. "
                "Create a new TaskEnvironment."
            )
        unused = self._copy()
        return await check_crashes(
            self,
            unused._copy,
            lambda environment, trial: environment._run(function, data, trial),
            before_each or (lambda: None),
            lambda environment: environment._task.memory.task_id,
        )

    def context(self) -> Context:
        """Starts a new attempt for a test that calls the task function itself.

        Sleeps and child tasks finish within the attempt, and a question without an answer raises Suspended.
        `taskquorum.current()` and `@step` do not see this context; they only work with `run`.

        Returns:
            The `ctx` to pass to the function.
        """
        task = self._task
        loop = background_loop()
        for name, given in self.answers.items() if not self.attempts else ():
            for value in islice(given, _EARLY_ANSWERS_MAX) if isinstance(given, Iterator) else [given]:
                task.memory.answers.append({"name": name, "value": as_json(value, "answer")})
        attempt = task.begin_attempt(loop, caches_history=False)
        attempt.state.main_thread = threading.current_thread()
        attempt.state.may_suspend = False
        scheduler = self._scheduler(Interference())
        serving: list[asyncio.Task[None]] = []

        def serve() -> None:
            if not serving or serving[0].done():
                serving[:] = [spawn(loop, scheduler.serve_context())]

        task.on_request = serve
        return attempt.context

    # ---- acting on the task -----------------------------------------------------------------------

    def answer(self, value: Any, *, question: str | int | None = None) -> None:
        """Answers an open question. The next `run` continues with this answer.

        Args:
            value: The answer.
            question: The question's name, prompt or id. Defaults to the oldest open question, which is the one that InputRequired
                reported.

        Raises:
            RuntimeError: The task has no such open question.
            InvalidError: A yes-or-no question gets another answer. Other schemas are not checked.
        """
        questions = self._task.memory.open_questions
        found = [one for one in questions if question is None or question in (one.get("id"), *labels_of(one))]
        if not questions:
            raise RuntimeError(
                "the task is not waiting for an answer. Call answer() after run() has raised InputRequired, or pass "
                "answers= to TaskEnvironment."
            )
        if not found:
            raise RuntimeError(f"the task has no open question {question!r}. Use one of {[one['name'] for one in questions]}.")
        self._task.memory.answer(to_show(found), as_json(value, "answer"))

    def signal(self, name: str, value: Any = None) -> None:
        """Sends a signal to the task. Signals are queued, and each is delivered to one `ctx.wait_for_signal` call.

        Args:
            name: The name of the signal.
            value: The JSON value that `ctx.wait_for_signal` returns.
        """
        self._signals.append((name, as_json(value, "signal")))
        self._task.memory.store.send_signal(*self._signals[-1])

    def cancel(self) -> None:
        """Cancels the task. A running function is interrupted. Otherwise the next `run` replays the function and cancels it."""
        self._task.cancel()

    def skip_time(self, duration: float | timedelta) -> None:
        """Allows simulated time to pass in the next `run` before an unanswered question raises InputRequired.

        Sleeps, timeouts and deadlines that fall within this time expire in order.

        Args:
            duration: The maximum time to skip, in seconds or as a `timedelta`.

        Raises:
            ValueError: `duration` is negative.
        """
        seconds = duration.total_seconds() if isinstance(duration, timedelta) else float(duration)
        if not seconds >= 0:
            raise ValueError(f"the time to skip must not be negative, got {duration!r}")
        self._patience_s += seconds

    # ---- internals --------------------------------------------------------------------------------

    async def _run(self, function: TaskFunction, data: Any, interference: Interference) -> Any:
        typed = with_types(function) if self._options["typed"] else None
        task = self._task
        data = self._history.data if data is None and self._history is not None else data
        task.function, task.data, task.on_request = (
            typed or function,
            encode_bounded(data, "data", OFFLOADED_BYTES_MAX),
            lambda: None,
        )
        remove_guard = exit_guard.guard(asyncio.get_running_loop())
        try:
            result = decode(await self._scheduler(interference).run())
        finally:
            remove_guard()
        return result if typed is None or _is_plan(result, typed.returns) else convert(result, typed.returns, "result")

    def _scheduler(self, interference: Interference) -> Scheduler:
        task, patience_s, self._patience_s = self._task, self._patience_s, 0.0
        task.interference = interference
        task.attempts_in_run = 0
        return Scheduler(task, _make_child, task.clock() + patience_s, ATTEMPTS_MAX)

    def _relative(self, **options: Any) -> TaskEnvironment:
        """Returns a new environment that shares this one's children, answers, keys, budget, locks and blobs."""
        other = TaskEnvironment(strict_replay=self.strict_replay, **options)
        other.fail_on_warnings = self.fail_on_warnings
        other.check_replay = self.check_replay
        other.children = self.children
        other.task_types = self.task_types
        other._has_typed_children = self._has_typed_children
        other.blobs = self.blobs
        other.answers = self.answers
        other.keys = self.keys
        other.budget = self.budget
        other.held_locks = self.held_locks
        return other

    def _copy(self) -> TaskEnvironment:
        """Copies an environment that has not run any attempt yet."""
        if self._history is not None:
            raise RuntimeError(
                "run_with_crashes starts the task from the beginning, so it cannot use a history. Use run instead."
            )
        options = self._options | {"session": deepcopy(self.session)}
        copy = self._relative(inputs=self.inputs, checkpoint=self.checkpoint, max_cost=self.max_cost, **options)
        copy.answers = dict(self.answers)
        copy._patience_s = self._patience_s
        for name, given in copy.answers.items():
            if isinstance(given, Iterator):
                self.answers[name], copy.answers[name] = tee(given)
        for name, value in self._signals:
            copy.signal(name, value)
        return copy


def _described_types(children: Mapping[str, Any] | Agent, given: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    types = {name: unlisted_type(name, 1) for name in (children.functions if isinstance(children, Agent) else children)}
    if isinstance(children, Agent):
        for name, body in children._publication_bodies().items():
            types[name] |= {**decode(body), "published": True}
    for fields in given:
        types[fields["name"]] = {**types.get(fields["name"], unlisted_type(fields["name"], 0)), **fields}
    return [types[name] for name in sorted(types)]


def _make_graph(parent: SimulatedTask, graph_id: str, graph: Mapping[str, Any]) -> SimulatedTask:
    environment = cast(TaskEnvironment, parent.environment)
    child = environment._relative(task_type="dag", max_cost=graph.get("max_cost"))
    environment.calls.append(Child("dag", graph, child))
    child._task.is_graph = True
    child._task.function = GraphFunction(graph, graph_id, parent.members).run
    return child._task


async def _make_child(parent: SimulatedTask, child_id: str, submitted: Mapping[str, Any]) -> SimulatedTask:
    if "tasks" in submitted:
        return _make_graph(parent, child_id, submitted)
    environment = cast(TaskEnvironment, parent.environment)
    kind = submitted["task_type"]
    if kind not in environment.children:
        raise MissingChild(
            f"the task awaits a child task of the type {kind!r}, which the test has not defined. Pass its function or "
            "result in TaskEnvironment(children=...)."
        )
    data = await load(environment.blobs, submitted.get("task_data"))
    given = environment.children[kind]
    quota = next(iter(submitted.get("quotas", ())), None)
    inputs = submitted["inputs"] if parent.is_graph else None
    child = environment._relative(task_type=kind, quota=quota, max_cost=submitted.get("max_cost"), inputs=inputs)
    environment.calls.append(Child(kind, data_for(None, data), child))

    async def stand_in(ctx: Context, data: Any) -> Any:
        if isinstance(given, BaseException):
            raise given
        return given

    child._task.function = stand_in if not callable(given) else with_types(given) if environment._has_typed_children else given
    child._task.data = encode_bounded(data, "data", OFFLOADED_BYTES_MAX)
    return child._task


def _limits_of(max_cost: MaxCost | None) -> dict[str, int]:
    given = max_cost_to_wire(max_cost).get("max_cost", {})
    limits = parse_amounts(given if isinstance(given, dict) else {MONEY: given}, DEFAULT_CURRENCY)
    if not all(type(limit) is int and limit >= 0 for limit in limits.values()):
        raise ValueError(f'max_cost must be non-negative integers, or money such as "0.50 USD", got {max_cost!r:.100}')
    return limits


def _run_to_end(work: Coroutine[Any, Any, Any], async_method: str) -> Any:
    if running_loop() is not None:
        work.close()
        raise RuntimeError(f"an event loop is already running in this thread. Use `await environment.{async_method}(…)` instead.")
    return run_on_shared_loop(work)


def _is_plan(result: Any, returns: Any) -> bool:
    """Returns whether the result is an encoded `Dag`, which is left in the API's format instead of being converted."""
    return isinstance(result, dict) and (returns is Dag or (Dag in get_args(returns) and "tasks" in result))

"""A task without a cluster, for unit tests of its function.

The function gets the real `Context` and the real replay of steps; only what a server would answer is in memory. What always
holds: all that the function is given or returns passes through JSON, and no sleep takes time.
"""

from __future__ import annotations

import asyncio
import functools
import threading
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from itertools import islice
from typing import Any, Final, NamedTuple, get_args

from taskquorum.agent.agent import Agent
from taskquorum.agent.attempt import completed, ended_by
from taskquorum.agent.config import TaskFunction
from taskquorum.agent.context import Context, current
from taskquorum.agent.exceptions import Suspended, TaskFailed
from taskquorum.agent.steps.history import HistoryCache
from taskquorum.agent.steps.plans import Invoke, Plan, run_async, running_loop
from taskquorum.agent.typed_function import with_types
from taskquorum.client.task import Dag
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import decode, encode_bounded
from taskquorum.common.offloading import load
from taskquorum.common.protocol import OFFLOADED_BYTES_MAX
from taskquorum.common.typed_values import convert
from taskquorum.errors import TaskquorumError
from taskquorum.testing.memory_blobs import MemoryBlobs
from taskquorum.testing.memory_calls import MemoryCalls, as_json
from taskquorum.testing.step_store import StepStore

ATTEMPTS_MAX: Final = 2_000
"""Of one run; a function that is suspended more often raises RuntimeError."""
ANSWERS_MAX: Final = 64
"""That a task keeps, as in the cluster; one more raises RuntimeError."""
_NO_ANSWER: Final = object()


class Crashed(TaskquorumError):
    """The attempt has ended where the test asked for it. The next `run` goes on with what was recorded."""


class InputRequired(TaskquorumError):
    """The task waits for an answer or a signal that the test has not given: `answer` it, and `run` again."""

    def __init__(self, question: Mapping[str, Any]) -> None:
        super().__init__(f"the task waits for {question.get('prompt') or question['name']!r}: give it in answers=, or answer()")
        self.question = question
        """`name`, and `prompt` and `schema`, or `signal`."""


class MissingChild(AssertionError):
    """The test is incomplete: this is no failure of a child, which its parent might handle."""


class Child(NamedTuple):
    """A child that was awaited."""

    task_type: str
    data: Any
    environment: TaskEnvironment
    """What its function did."""


class TaskEnvironment:
    """One task: what it is given, and what its attempts have done."""

    def __init__(
        self,
        *,
        inputs: Mapping[str, Any] | None = None,
        checkpoint: Any = None,
        answers: Mapping[str, Any] | None = None,
        keys: Mapping[str, Any] | None = None,
        children: Mapping[str, Any] | Agent | None = None,
        budget: Mapping[str, int] | None = None,
        held_locks: Collection[str] = (),
        attempt: int = 1,
        quota: str | None = None,
        task_type: str = "test",
        typed: bool = False,
    ) -> None:
        """`answers` are by the name or prompt of a question or signal; an iterator gives one after the other. `children` are by
        task type: a function, a result or an exception each, or the Agent that has the functions. Other owners have the
        `held_locks`: they raise ConflictError at once. `attempt` is the number of the first one. `typed` as in `Agent`."""
        self.inputs, self.answers, self.keys = dict(inputs or {}), dict(answers or {}), dict(keys or {})
        self.children = children.prepared_functions() if isinstance(children, Agent) else dict(children or {})
        self.budget, self.held_locks = dict(budget or {}), set(held_locks)
        self.checkpoint = as_json(checkpoint, "checkpoint")
        """What was saved last."""
        self.attempts = 0
        """How often the function has begun."""
        self.logs: list[str] = []
        self.progress: list[tuple[float, str | None]] = []
        self.output: list[str] = []
        """The texts of `emit`."""
        self.locks: list[str] = []
        """Names, in the order in which they were acquired."""
        self.expanded: list[Mapping[str, Any]] = []
        """The tasks that the last attempt has added with `expand`, as the API takes them. They are not run."""
        self.calls: list[Child] = []
        self.blobs = MemoryBlobs()
        """`blobs.add(content)` makes a `Blob` for the function; `blobs[blob]` are the bytes of one that it made."""
        self.root, self.store, self.histories = self, StepStore(), HistoryCache()
        self.settled_cost: Counter[str] = Counter()
        self._assignment = {"task_id": uuid7(), "task_type": task_type, "quota": quota}
        self._first_attempt, self._typed = attempt, typed
        self._has_typed_children = typed and not isinstance(children, Agent)
        self._given: list[dict[str, Any]] = []
        self._question: Mapping[str, Any] | None = None
        self._current: MemoryCalls | None = None
        self._running_children: asyncio.Lock | None = None

    @property
    def steps(self) -> list[Mapping[str, Any]]:
        """What is recorded, as `Client.steps` shows it: `name`, `key`, `n`, `status`, `result` or `error`, `cost`."""
        return list(self.store.steps.values())

    @property
    def sleeps(self) -> list[float]:
        """Seconds, each sleep once."""
        return list(self.store.sleeps)

    @property
    def cost(self) -> dict[str, int]:
        """All that `add_cost` has counted: in steps and outside, in attempts that crashed, in children."""
        total = self.settled_cost + Counter({} if self._current is None else self._current.context.cost)
        for child in self.calls:
            total.update(child.environment.cost)
        return dict(total)

    def context(self) -> Context:
        """The `ctx` of a new attempt, for a test that calls the function itself. Sleeps and children end inside the attempt;
        a question without an answer raises Suspended. `taskquorum.current()` and `@step` see it only under `run`."""
        if not self.attempts:
            for name, given in self.answers.items():
                for value in islice(given, ANSWERS_MAX) if isinstance(given, Iterator) else [given]:
                    self._given.append({"name": name, "value": as_json(value, "answer")})
        return self._begin(_background_loop(), suspends=False).context

    def run(
        self, function: TaskFunction, data: Any = None, *, crash_after: str | None = None, crash_during: str | None = None
    ) -> Any:
        """Calls the function, async or plain, and again after each suspension as a cluster would; returns its result as JSON, or
        with `typed` as its return type. Raises what it raised, and retries nothing: the next `run` is the next attempt.

        Raises Crashed once a step, effect, sleep or child named `crash_after` is recorded, or once the function of a step or
        effect named `crash_during` has returned, whose record is lost. Raises InputRequired for a question without an answer.
        """
        if running_loop() is not None:
            raise RuntimeError("an event loop runs here already: use `await environment.run_async(…)`")
        return asyncio.run(self.run_async(function, data, crash_after=crash_after, crash_during=crash_during))

    async def run_async(
        self, function: TaskFunction, data: Any = None, *, crash_after: str | None = None, crash_during: str | None = None
    ) -> Any:
        """`run`, for an async test."""
        typed = with_types(function) if self._typed else None
        result = await self._run(typed or function, encode_bounded(data, "data", OFFLOADED_BYTES_MAX), crash_after, crash_during)
        return result if typed is None or _is_plan(result, typed.returns) else convert(result, typed.returns, "result")

    def answer(self, value: Any) -> None:
        """Answers the question for which `run` has raised InputRequired."""
        if self._question is None:
            raise RuntimeError("the task waits for no answer")
        if len(self._given) >= ANSWERS_MAX:
            raise RuntimeError(f"a task gets at most {ANSWERS_MAX} answers: it asks {self._question['name']!r} again")
        self._given.append({"name": self._question["name"], "value": as_json(value, "answer")})
        self._question = None

    async def _run(self, function: TaskFunction, data: bytes, crash_after: str | None, crash_during: str | None) -> Any:
        for _ in range(ATTEMPTS_MAX):
            attempt = self._begin(asyncio.get_running_loop(), suspends=True)
            attempt.crash_after, attempt.crash_during = crash_after, crash_during
            question, result = await asyncio.create_task(_attempt(attempt, function, decode(data)))
            if question is None:
                return decode(result)
            if self.expanded:
                reason = "the task cannot wait: children that the attempt has added would be cancelled with it"
                raise TaskFailed("wrong_state", reason, retryable=False)
            if "await" not in question:
                self._answer_as_given(question)
            elif not self.store.open_calls or "calls_ended" not in question["await"]:
                self.store.wake(question["await"].get("until_cluster_us", 0))
            elif crash_after in await self.end_children():
                raise Crashed(f"after the child {crash_after!r}")
        raise RuntimeError(f"the function was suspended {ATTEMPTS_MAX} times and has not ended")

    def _begin(self, loop: asyncio.AbstractEventLoop, suspends: bool) -> MemoryCalls:
        if self._current is not None:
            self._current.end()
            self.settled_cost.update(self._current.context.cost)
        number = self._first_attempt + self.attempts
        self.attempts += 1
        self.expanded, self._running_children = [], asyncio.Lock()
        state = {"checkpoint": as_json(self.checkpoint, "checkpoint"), "answers": as_json(self._given, "answer")}
        assignment = {**self._assignment, **state, "epoch": number, "attempt": number, "has_steps": self.attempts > 1}
        self._current = MemoryCalls(self, assignment, loop, suspends)
        return self._current

    def _answer_as_given(self, question: Mapping[str, Any]) -> None:
        self._question = question
        given = self.answers.get(question["name"], self.answers.get(question.get("prompt", ""), _NO_ANSWER))
        if (value := next(given, _NO_ANSWER) if isinstance(given, Iterator) else given) is _NO_ANSWER:
            raise InputRequired(question)
        self.answer(value)

    def forget_steps(self, checkpoint: Any) -> None:
        """The checkpoint replaces steps and answers (the attempt calls this)."""
        self.store.forget()
        self.checkpoint, self._given = checkpoint, []

    async def end_children(self) -> list[str]:
        """Runs the awaited children one after the other; their names (the attempt calls this)."""
        assert self._running_children is not None
        async with self._running_children:
            calls = list(self.store.open_calls.items())
            for step, task in calls:
                self.store.end_call(step, await self._run_child(task))
        return [step.name for step, _ in calls]

    async def _run_child(self, task: Mapping[str, Any]) -> dict[str, Any]:
        kind, data = task["task_type"], await load(self.root.blobs, task.get("task_data"))
        if kind not in self.children:
            raise MissingChild(f"a child of the type {kind!r} is awaited: give its function or result in children=")
        child, given = TaskEnvironment(task_type=kind, quota=next(iter(task.get("quotas", ())), None)), self.children[kind]
        child.root, child.children, child._has_typed_children = self.root, self.children, self._has_typed_children
        child.answers, child.keys, child.budget, child.held_locks = self.answers, self.keys, self.budget, self.held_locks
        self.calls.append(Child(kind, data, child))
        if not callable(given):
            error = given if isinstance(given, BaseException) else None
            return {"status": "completed", "result": as_json(given, "result")} if error is None else _failed(error)
        function = with_types(given) if self._has_typed_children else given
        try:
            return {
                "status": "completed",
                "result": await child._run(function, encode_bounded(data, "data", OFFLOADED_BYTES_MAX), None, None),
            }
        except InputRequired as asked:
            raise MissingChild(f"the child {kind!r} waits for {asked.question['name']!r}: give it in answers=") from asked
        except AssertionError:
            raise
        except Exception as raised:  # noqa: BLE001 — its parent gets it, as in the cluster.
            return _failed(raised)


async def _attempt(attempt: MemoryCalls, function: TaskFunction, data: Any) -> tuple[Mapping[str, Any] | None, bytes]:
    """What the task waits for, or its result; the end is decided as `Executor` decides it."""
    current.set(attempt.context)
    question, result, raised = None, b"", None
    try:
        result = completed(await run_async(_invoke(function, attempt.context, data))).result or b""
    except BaseException as error:  # noqa: BLE001 — raised below, unless it stands for a suspension or a crash.
        raised, question = error, ended_by(error).question if isinstance(error, Suspended | BaseExceptionGroup) else None
    steps = attempt.context.step_runner
    is_interrupted = isinstance(raised, asyncio.CancelledError | KeyboardInterrupt)
    try:
        if steps is not None:
            if question is None and steps.waits.suspension is not None and not is_interrupted:
                question = {"await": steps.waits.suspension}
            if (settled := steps.close()) is not None and (question or raised) and not (attempt.has_crashed or is_interrupted):
                await asyncio.wrap_future(settled)  # Steps of other branches are being paid for.
    finally:
        if steps is not None:
            steps.cancel()
        attempt.end()
    if attempt.has_crashed:
        where = f"after {attempt.crash_after!r}" if attempt.crash_during is None else f"during {attempt.crash_during!r}"
        raise Crashed(f"attempt {attempt.context.attempt} has crashed {where}")
    if raised is not None and question is None:
        raise raised
    return question, result


def _invoke(function: TaskFunction, context: Context, data: Any) -> Plan[Any]:
    return (yield Invoke(function, (context, data)))


def _is_plan(result: Any, returns: Any) -> bool:
    """A `Dag` stays as the API takes it."""
    return isinstance(result, dict) and (returns is Dag or (Dag in get_args(returns) and "tasks" in result))


def _failed(error: BaseException) -> dict[str, Any]:
    shown = ended_by(error).wire["error"]
    return {"status": "failed", "error": {"code": shown["code"], "message": shown["message"]}}


@functools.cache
def _background_loop() -> asyncio.AbstractEventLoop:
    """Stands for the agent's loop where the test calls the function itself, in whichever thread or loop."""
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="taskquorum-testing", daemon=True).start()
    return loop

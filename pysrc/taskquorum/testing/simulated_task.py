"""One task of a `TaskEnvironment`, with its attempts, its child tasks and its questions."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from taskquorum.agent.config import TaskFunction
from taskquorum.agent.exceptions import Suspended, TaskFailed
from taskquorum.agent.replay.effects.prompts import EARLIER_CALL
from taskquorum.agent.replay.history import HistoryCache
from taskquorum.agent.runner.invocation import invoke
from taskquorum.agent.runner.outcome import ended_by
from taskquorum.agent.runner.replay_check import invoke_and_check
from taskquorum.agent.runner.results import completed
from taskquorum.agent.runtime.callers import call_on
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import decode
from taskquorum.common.offloading import load
from taskquorum.common.wrapped_floats import encode_wrapped
from taskquorum.testing import memory_session
from taskquorum.testing.clock import Clock
from taskquorum.testing.exceptions import Crashed
from taskquorum.testing.graph_run import Ended
from taskquorum.testing.interference import Interference
from taskquorum.testing.memory_attempt import MemoryAttempt, as_json
from taskquorum.testing.memory_task import MemoryTask
from taskquorum.testing.roles import Scenario
from taskquorum.testing.step_store import EntryId, seconds_of

_NO_ANSWER: Final = object()
_CANCELLED: Final = {"status": "failed", "error": {"code": "cancelled", "message": "the task was cancelled"}}


class SimulatedTask:
    """The private state behind a `TaskEnvironment`."""

    def __init__(self, environment: Scenario, task_type: str, quota: str | None, first_attempt: int) -> None:
        self.environment = environment
        self.root = self
        self.clock = Clock()
        self.memory = MemoryTask(lambda: self.clock(), uuid7(), task_type)
        self.memory.attempt = self.memory.store.epoch = first_attempt - 1
        # Never run out of attempts, because the test decides how often the function is retried.
        self.memory.store.max_attempts = 1_000_000
        self.memory.defers_deadline = self._will_be_answered
        self.function: TaskFunction | None = None
        self.data = b"null"
        self.parent: tuple[SimulatedTask, EntryId] | None = None
        self.children: dict[EntryId, SimulatedTask] = {}
        """The child tasks that have started and not finished."""
        self.attempt: MemoryAttempt | None = None
        self.attempts_in_run = 0
        self.interference = Interference()
        self.on_request: Callable[[], None] = lambda: None
        self.charged_estimates: Counter[str] = Counter()
        """The estimates charged to this task and its descendants for steps that did not report their cost."""
        self.settled_cost: Counter[str] = Counter()
        self.sleeps: list[float] = []
        self.quality: float | None = None
        """The rating that came with the last attempt's result."""
        self.assigned: Mapping[str, Any] = {}
        """Further fields of each assignment, such as the deadline of a task that comes from a history."""
        self.is_graph = False
        self.members: dict[str, Ended] = {}
        """The members of the task's awaited graphs that have ended, by id."""
        self.effects: list[dict[str, str]] = []
        """The effects that the task's descendants have started."""
        self.effects_of_failed_graphs: list[dict[str, str]] = []
        self._quota = quota
        self._histories = HistoryCache()
        self._unanswered: set[int] = set()

    @property
    def path(self) -> str:
        return f"/tasks/{self.memory.task_id}"

    @property
    def live_attempt(self) -> MemoryAttempt | None:
        return None if self.attempt is None or self.attempt.is_over else self.attempt

    def family(self) -> Iterator[SimulatedTask]:
        """Yields the live descendants and then the task itself, each child before its parent."""
        for child in self.children.values():
            yield from child.family()
        yield self

    def limits(self) -> Iterator[tuple[SimulatedTask, str, Mapping[str, int]]]:
        """Yields each limit on the task's cost, nearest first, with the task that owns it and the option that set it."""
        yield self, "max_cost", self.environment.max_cost
        yield from self.parent[0].limits() if self.parent else [(self, "budget", self.environment.budget)]

    # ---- attempts ---------------------------------------------------------------------------------

    def begin_attempt(self, loop: asyncio.AbstractEventLoop, *, caches_history: bool = True) -> MemoryAttempt:
        if self.attempt is not None:
            self.attempt.end()
            self.settled_cost.update(self.attempt.context.cost)
        self.environment.attempts += 1
        self.attempts_in_run += 1
        self.quality = None
        self.environment.expanded = []
        self.memory.checkpoint = decode(encode_wrapped(self.environment.checkpoint, "checkpoint"))
        units = sorted({unit for _, _, limits in self.limits() for unit in limits})
        assignment = as_json({**self.memory.assign(), "quota": self._quota, "budget_units": units, **self.assigned}, "checkpoint")
        self.attempt = MemoryAttempt(self, assignment, loop, self._histories if caches_history else None)
        return self.attempt

    async def run_attempt(self, attempt: MemoryAttempt) -> bytes | None:
        """Runs one attempt. Returns the function's result, or None if the task is suspended. Exceptions propagate."""
        assert self.function is not None
        try:
            try:
                call = invoke_and_check if attempt.state.checks_replay else invoke
                result = await call(attempt.context, self.function, decode(self.data))
                ended = await completed(attempt.state, result)
                if ended.session is not None and self.environment.session is not None and not attempt.crashed:
                    memory_session.apply(self.environment.session, await load(self.environment.blobs, decode(ended.session)))
                self.quality = None if attempt.crashed else ended.wire.get("quality")
                return ended.result
            finally:
                attempt.end()
                if attempt.crashed:
                    raise Crashed(
                        f"attempt {attempt.context.attempt} crashed {attempt.crashed}, as the test requested. Call run() "
                        "again to resume the task."
                    ) from None
                self.raise_if_timed_out()
        except (Suspended, BaseExceptionGroup) as raised:
            if (question := ended_by(raised).question) is None:
                raise
        if self.environment.expanded:
            reason = (
                "the task cannot wait after ctx.expand(), because suspending it would cancel the child tasks that it "
                "added. Use ctx.call() or ctx.gather() instead."
            )
            raise TaskFailed("wrong_state", reason, retryable=False)
        self.memory.request(
            "POST", f"{self.path}/steps/await", {**question.get("await", question), "epoch": attempt.state.key[1]}
        )
        return None

    def raise_if_timed_out(self) -> None:
        if self.memory.status == "failed" and self.memory.error is not None:
            raise TaskFailed(self.memory.error["code"], self.memory.error["message"], retryable=False) from None

    def cancel(self) -> None:
        """Cancels the task. A running attempt is interrupted. Otherwise the next attempt replays and then receives the
        cancellation.
        """
        if self.memory.cancel_requested:
            return
        if (attempt := self.live_attempt) is None:
            self.memory.grant_last_attempt()
        else:
            self.memory.cancel_requested = True
            self.memory.status = "cancelling"
            call_on(attempt.loop, attempt.state.ask_to_stop)

    # ---- children ---------------------------------------------------------------------------------

    def adopt(self, entry: EntryId, child: SimulatedTask) -> None:
        child.root = self.root
        child.clock = self.clock
        child.parent = (self, entry)
        self.children[entry] = child
        in_doubt = [*self.assigned.get("effects_in_doubt", ()), *(self.effects_of_failed_graphs if child.is_graph else ())]
        if in_doubt:
            child.assigned = {**child.assigned, "effects_in_doubt": in_doubt}

    def cancel_children(self) -> None:
        """Cancels the child tasks whose calls were cancelled, or all child tasks if this task is being cancelled."""
        store = self.memory.store
        for entry in list(store.open_calls if self.memory.cancel_requested else store.cancelled_calls):
            if entry not in self.children:
                store.end_call(entry, _CANCELLED)
        for entry, child in self.children.items():
            if self.memory.cancel_requested or entry in store.cancelled_calls:
                child.cancel()
                child.cancel_children()

    def end_as_child(self, outcome: Mapping[str, Any]) -> None:
        assert self.parent is not None
        parent, entry = self.parent
        del parent.children[entry]
        if self.is_graph:
            outcome = outcome.get("result", outcome)
        effects = [*self.effects, *map(_effect_name, filter(_is_effect, self.memory.store.rows.values()))]
        parent.effects += effects
        if self.is_graph and outcome["status"] == "failed":
            parent.effects_of_failed_graphs += effects
        if entry in parent.memory.store.open_calls:
            parent.interference.end_child(parent, entry, _CANCELLED if self.memory.cancel_requested else outcome)

    # ---- questions --------------------------------------------------------------------------------

    def give_answers(self) -> None:
        """Answers the open questions for which the test has given `answers`."""
        for question in self.memory.open_questions:
            given = self._given_for(question)
            if (value := next(given, _NO_ANSWER) if isinstance(given, Iterator) else given) is _NO_ANSWER:
                self._unanswered.add(question.get("id", 0))
            else:
                self.memory.answer(question, as_json(value, "answer"))

    def _given_for(self, question: Mapping[str, Any]) -> Any:
        answers = self.environment.answers
        return next((answers[label] for label in labels_of(question) if label in answers), _NO_ANSWER)

    def _will_be_answered(self, question: Mapping[str, Any]) -> bool:
        """Returns whether the test has an answer for the question, and the question's deadline has not passed in real time.

        The function computes its deadlines from the real clock, but the simulated clock may have skipped far ahead. Without this
        check, the question would expire before the test could answer it.
        """
        is_given = self._given_for(question) is not _NO_ANSWER and question.get("id", 0) not in self._unanswered
        return is_given and seconds_of(question["deadline"]) > time.time()


def _is_effect(row: Mapping[str, Any]) -> bool:
    return row.get("kind") == "effect" and row["status"] != "open"


def _effect_name(row: Mapping[str, Any]) -> dict[str, str]:
    """Identifies an effect as the cluster does. The key of an effect inside a step depends on that step's position."""
    return {"name": row["name"]} if "parent" in row else {"name": row["name"], "key": row["key"]}


def labels_of(question: Mapping[str, Any]) -> list[str]:
    """Returns the texts by which a test can refer to a question: its name, its prompt, and the prompt's first line.

    The line that compares two calls of an effect may be left out too, because it contains the number of a step.
    """
    prompt = question.get("prompt") or ""
    lines = prompt.split("\n")
    return [question["name"], prompt, "\n".join(line for line in lines if not line.startswith(EARLIER_CALL)), lines[0]]

"""Runs the task of a `TaskEnvironment` and its descendants on a shared clock, and skips time while all of them are waiting.

Only one function runs at a time, and a ready child runs before its parent. The order of events therefore depends only on sleeps,
timeouts and deadlines.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from taskquorum.agent.exceptions import Suspended
from taskquorum.agent.runner.outcome import ended_by
from taskquorum.common.json_values import decode
from taskquorum.testing.exceptions import InputRequired, MissingChild
from taskquorum.testing.memory_task import SUSPENDED
from taskquorum.testing.simulated_task import SimulatedTask

POLL_S: Final = 0.001
"""Seconds between checks for whether a running function has started to wait without being suspended."""

MakeChild = Callable[[SimulatedTask, str, Mapping[str, Any]], Awaitable[SimulatedTask]]


class Scheduler:
    """Drives one call of `TaskEnvironment.run`, or the waits of one `TaskEnvironment.context`."""

    def __init__(self, root: SimulatedTask, make_child: MakeChild, patient_until: float, attempts_max: int) -> None:
        """An unanswered question does not stop the run until the clock has reached `patient_until`."""
        self._root = root
        self._make_child = make_child
        self._patient_until = patient_until
        self._attempts_max = attempts_max
        self._running: dict[SimulatedTask, asyncio.Task[bytes | BaseException | None]] = {}
        self._result: bytes | None = None

    async def run(self) -> bytes:
        """Runs the root task and returns its result, or raises the exception that its function raised."""
        try:
            self._start(self._root)
            while self._result is None:
                await self._step()
            return self._result
        finally:
            await self._stop(list(self._running))

    async def serve_context(self) -> None:
        """Completes the waits of a function that the test has called itself, for as long as it has a durable call in progress."""
        attempt = self._root.attempt
        assert attempt is not None
        while attempt.is_busy or self._running:
            try:
                self._root.raise_if_timed_out()
                await self._step()
            except InputRequired as unanswered:
                attempt.raise_in_waits(Suspended(unanswered.question), ("question", "signal"))
            except Exception as error:  # noqa: BLE001 — the test gets it from the call that it is waiting for.
                attempt.raise_in_waits(error)
                break
        await self._stop(list(self._running))

    async def _step(self) -> None:
        """Performs the next action: finishes an attempt, starts one, waits for one, or skips time."""
        if ended := next((task for task, running in self._running.items() if running.done()), None):
            await self._end_attempt(ended, self._running.pop(ended).result())
            return
        awake = {attempt: task for task in {self._root, *self._running} if (attempt := task.live_attempt) is not None}
        if any(task.live_attempt is None for task in self._running) or not all(attempt.is_resting for attempt in awake):
            await self._pause()
            return
        for task in awake.values():
            await self._serve(task)
        ready = next(
            (task for task in self._root.family() if task not in self._running and task.memory.advance() == "ready"), None
        )
        stale = [one for one in awake if one.state.ensure_replay().history.last_number != one.task.memory.store.last_number]
        if ready is not None:
            self._start(ready)
        elif stale or any(attempt.needs_real_time or not attempt.is_resting for attempt in awake):
            for attempt in stale:
                attempt.refresh()
            await self._pause()
        else:
            self._skip_time()
            for attempt in awake:
                attempt.refresh()

    async def _pause(self) -> None:
        await (
            asyncio.wait(self._running.values(), timeout=POLL_S, return_when="FIRST_COMPLETED")
            if self._running
            else asyncio.sleep(POLL_S)
        )

    # ---- attempts ---------------------------------------------------------------------------------

    def _start(self, task: SimulatedTask) -> None:
        if task.attempts_in_run >= self._attempts_max:
            raise RuntimeError(
                f"the task function was suspended {self._attempts_max} times without finishing. Check it for an endless loop."
            )
        loop = asyncio.get_running_loop()
        attempt = task.begin_attempt(loop)

        async def outcome() -> bytes | BaseException | None:
            try:
                return await task.run_attempt(attempt)
            except BaseException as error:  # noqa: BLE001 — the test or the task's parent gets it.
                return error

        self._running[task] = asyncio.Task(outcome(), loop=loop, context=contextvars.copy_context())

    async def _end_attempt(self, task: SimulatedTask, outcome: bytes | BaseException | None) -> None:
        if outcome is None:
            await self._serve(task)
        elif isinstance(outcome, BaseException) and (
            task is self._root or isinstance(outcome, AssertionError) or not isinstance(outcome, Exception)
        ):
            raise outcome
        elif isinstance(outcome, bytes) and task is self._root:
            self._result = outcome
        else:
            await self._stop([descendant for descendant in task.family() if descendant in self._running])
            task.end_as_child(_as_recorded(outcome))

    async def _stop(self, tasks: list[SimulatedTask]) -> None:
        """Interrupts the attempts of these tasks. A task that is still needed starts again in the next run."""
        for task in tasks:
            if (attempt := task.live_attempt) is not None:
                attempt.crash("because the run has ended")
            task.memory.lose()
        if tasks:
            await asyncio.wait([self._running.pop(task) for task in tasks], timeout=1.0)

    async def _serve(self, task: SimulatedTask) -> None:
        """Starts the children of a waiting task, and answers its questions."""
        task.interference.while_waiting(task)
        task.cancel_children()
        for entry, submitted in list(task.memory.store.open_calls.items()):
            if entry not in task.children:
                child_id = task.memory.store.rows[entry]["child_id"]
                task.adopt(entry, await self._make_child(task, child_id, submitted))
        task.give_answers()

    # ---- time -------------------------------------------------------------------------------------

    def _skip_time(self) -> None:
        """Moves the clock to the next timer or deadline, unless the test has to answer a question first."""
        times: list[float] = []
        unanswered: list[tuple[SimulatedTask, Mapping[str, Any]]] = []
        for task in list(self._root.family()):
            if task.memory.status == "failed":
                self._fail_for_deadline(task)
                return
            times += [due] if (due := task.memory.next_due()) is not None else []
            if (attempt := task.live_attempt) is not None:
                rows = attempt.awaited_rows()
                times += (row["until_cluster_us"] / 1e6 for row in rows if row["status"] == "sleeping")
                unanswered += ((task, row["question"]) for row in rows if row["status"] == "asked")
            elif task.memory.status in SUSPENDED:
                unanswered += ((task, question) for question in task.memory.open_questions)
        if times and (not unanswered or min(times) <= self._patient_until):
            self._root.clock.skip_to(min(times))
            return
        if not unanswered:
            raise RuntimeError(
                "the task is suspended, and nothing in this TaskEnvironment can resume it. Use LocalCluster for this test."
            )
        self._root.clock.skip_to(self._patient_until)
        task, question = min(unanswered, key=lambda one: (one[0] is not unanswered[0][0], not one[1].get("prompt")))
        if task is self._root:
            raise InputRequired(question)
        raise MissingChild(
            f"the child task {task.memory.task_type!r} is waiting for an answer to {question['name']!r}. Pass it in "
            "TaskEnvironment(answers=...)."
        )

    def _fail_for_deadline(self, task: SimulatedTask) -> None:
        if task is self._root:
            task.raise_if_timed_out()
        error = task.memory.error or {}
        task.end_as_child({"status": "failed", "error": {"code": error["code"], "message": error["message"]}})


def _as_recorded(outcome: bytes | BaseException) -> dict[str, Any]:
    if isinstance(outcome, bytes):
        return {"status": "completed", "result": decode(outcome)}
    shown = ended_by(outcome).wire["error"]
    return {"status": "failed", "error": {"code": shown["code"], "message": shown["message"]}}

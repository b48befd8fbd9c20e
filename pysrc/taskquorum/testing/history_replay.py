"""Defines `replay`, which runs a task function against the history of a real task and reports where the two differ."""

from __future__ import annotations

import asyncio
import bdb
import contextvars
import functools
import os
import sys
import traceback
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from types import TracebackType
from typing import Any, Final, Literal

from taskquorum.agent.agent import Agent
from taskquorum.agent.config import TaskFunction
from taskquorum.agent.context import Context
from taskquorum.agent.exceptions import Suspended
from taskquorum.agent.replay.history import StepId
from taskquorum.agent.runner import task_factory as exit_guard
from taskquorum.agent.runner.checked_replay import CheckedReplay, Found, title
from taskquorum.agent.runner.invocation import invoke
from taskquorum.agent.runner.outcome import ended_by
from taskquorum.agent.runner.results import completed
from taskquorum.agent.runner.typed_function import with_types
from taskquorum.agent.runtime.callers import is_async, running_loop
from taskquorum.agent.runtime.tracebacks import users_frames
from taskquorum.client.task import Dag
from taskquorum.common.arrays import data_for
from taskquorum.common.blob import OffloadedValue
from taskquorum.common.json_values import decode, encode
from taskquorum.common.task_history import TaskHistory
from taskquorum.testing.environment import TaskEnvironment
from taskquorum.testing.exceptions import ReplayMismatch
from taskquorum.testing.interference import Interference
from taskquorum.testing.loops import PatientLoop
from taskquorum.testing.memory_attempt import as_json
from taskquorum.testing.step_retry import restore_last_error

Verdict = Literal["same", "different", "incomplete"]
Ending = Literal["completed", "failed", "waiting", "stopped"]

_FAILED: Final = ("failed", "parked")
_SHOWN_MAX: Final = 200


@dataclass(frozen=True)
class Difference:
    """The first point at which a function departs from a task's history.

    Attributes:
        code: `step_changed`, `replay_diverged`, `new_step`, `result_changed` or `error_changed`.
        message: A description of the difference.
        step: The name of the step, if the difference concerns one.
        number: The `number` of the recorded step, which `retry` and `fork` take as `from_step`.
        place: The file and line that the function had reached, if they are known.
    """

    code: str
    message: str
    step: str | None = None
    number: int | None = None
    place: str | None = None


@dataclass(frozen=True)
class ReplayReport:
    """The outcome of `replay`.

    Attributes:
        task_id: The id of the recorded task.
        verdict: `same`, `different`, or `incomplete` if the history lacks something that the function needs.
        ending: How the function ended. It is `waiting` at a sleep, child or question that is still open, and `stopped` at a
            difference or before work that has no record.
        summary: A sentence that describes the outcome.
        replayed: The number of records that the function has repeated.
        difference: The first difference, if the verdict is `different`.
        notes: Remarks that do not affect the verdict.
        result: The function's result as JSON data, if it has completed.
        error: The exception that the function has raised, if it has failed.
        stack: The traceback of the point at which the function has failed or was stopped, for `pdb.post_mortem`.
    """

    task_id: str
    verdict: Verdict
    ending: Ending
    summary: str
    replayed: int
    difference: Difference | None = None
    notes: tuple[str, ...] = ()
    result: Any = None
    error: BaseException | None = None
    stack: TracebackType | None = field(default=None, repr=False)

    def check(self) -> None:
        """Raises ReplayMismatch, which is an AssertionError, unless the verdict is `same`."""
        if self.verdict != "same":
            raise ReplayMismatch(f"task {self.task_id}: {self.summary}") from self.error


def replay(history: TaskHistory | str | os.PathLike[str], function: TaskFunction | Agent, *, typed: bool = False) -> ReplayReport:
    """Runs a task function against a recorded history, in this process (see docs/guides/replay.md).

    Steps return their recorded outcomes. No step's function is called, and nothing is sent to a cluster. The replay stops at the
    first difference, or where an agent would start new work. Code outside steps runs as usual.

    Args:
        history: A history from `Client.history`, or the path of a file from `taskquorum history`.
        function: The task function, or the `Agent` that has it.
        typed: Whether to convert the data and the result using the function's annotations. An `Agent` has its own setting.

    Returns:
        A report. Call its `check` method to fail a test if the function differs from the history.

    Raises:
        ValueError: The file is not a history, or the agent has no function for the task's type.
    """
    loaded = history if isinstance(history, TaskHistory) else TaskHistory.load(history)
    run = _Run(loaded, _prepared(function, loaded.task["task_type"], typed))
    if running_loop() is None:
        return run.to_end()
    with ThreadPoolExecutor(1) as thread:  # The caller's event loop, as in an async test, cannot run a second one.
        return thread.submit(run.to_end).result()


def _prepared(function: TaskFunction | Agent, task_type: str, typed: bool) -> TaskFunction:
    if not isinstance(function, Agent):
        return with_types(function) if typed else function
    if task_type not in function.functions:
        known = ", ".join(list(function.functions)[:10]) or "none"
        raise ValueError(f"the agent has no function for the task type {task_type!r} (it has: {known}). Name the function itself")
    return function.prepared_functions()[task_type]


class _Run:
    """One attempt of a function in a `TaskEnvironment` that holds a recorded journal."""

    def __init__(self, history: TaskHistory, function: TaskFunction) -> None:
        self._history = history
        self._function = function
        self._status = history.task["status"]
        self._environment = TaskEnvironment(check_replay=False)
        self._environment._restore(history)
        self._missing: list[str] = list(history.missing)
        self._has_planned = False
        self._stack: TracebackType | None = None

    def to_end(self) -> ReplayReport:
        with asyncio.Runner(loop_factory=PatientLoop) as runner:
            return runner.run(self._attempt(), context=contextvars.Context())

    async def _attempt(self) -> ReplayReport:
        loop = asyncio.get_running_loop()
        task = self._environment._task
        if self._status in _FAILED:
            restore_last_error(task.memory.store)
        task.memory.cancel_requested = self._status in ("cancelled", "cancelling") or "cancel_requested" in self._history.task
        task.memory.defers_deadline = lambda _: True
        attempt = task.begin_attempt(loop, caches_history=False)
        checked = CheckedReplay(attempt.state, self._history.journal["cluster_us"])
        checked.engine.ledger.cancel_before = _end_of_stopped_turn(self._history)
        task.interference = _MissingKeys(self._history, self._missing)
        remove_guard = exit_guard.guard(loop)
        result = None
        error = None
        try:
            returned = await invoke(
                attempt.context, self._watched(), data_for(self._function, as_json(self._history.data, "data"))
            )
            result = decode((await completed(attempt.state, returned)).result or b"null")
        except KeyboardInterrupt, bdb.BdbQuit:
            raise
        except BaseException as raised:
            if isinstance(raised, asyncio.CancelledError) and (own := asyncio.current_task()) and own.cancelling():
                raise
            error = raised
        finally:
            attempt.end()
            remove_guard()
        return self._report(checked, result, error)

    def _watched(self) -> TaskFunction:
        """Wraps the function to keep the traceback with which it ends, and to carry a debugger into its thread."""
        tracer = sys.gettrace()

        async def awaited(context: Context, data: Any) -> Any:
            try:
                return self._note_plan(await self._function(context, data))
            except BaseException as error:
                self._stack = error.__traceback__
                raise

        def plain(context: Context, data: Any) -> Any:
            before = sys.gettrace()
            if isinstance(getattr(tracer, "__self__", None), bdb.Bdb):
                sys.settrace(tracer)
            try:
                return self._note_plan(self._function(context, data))
            except BaseException as error:
                self._stack = error.__traceback__
                raise
            finally:
                sys.settrace(before)

        return functools.update_wrapper(awaited if is_async(self._function) else plain, self._function, (), ())

    def _note_plan(self, returned: Any) -> Any:
        self._has_planned = isinstance(returned, Dag)
        return returned

    def _report(self, checked: CheckedReplay, result: Any, error: BaseException | None) -> ReplayReport:
        is_suspended = isinstance(checked.engine.ledger.ending, Suspended)
        found = checked.first_difference()
        ending: Ending = "completed" if error is None else "failed"
        if is_suspended:
            ending = "stopped" if checked.held or found or checked.is_setup_missing else "waiting"
            error = None
        stack = _ending_in_users_code(self._stack)
        frames = users_frames(traceback.extract_tb(stack))
        place = f"{frames[-1].filename}:{frames[-1].lineno}" if frames else None
        difference = self._difference(checked, found, ending, result, error, place)
        missing = [*self._missing, *(f"the blob {sha256}" for sha256 in self._environment.blobs.missed)]
        matcher = checked.engine.ledger.matcher
        replayed = sum(call not in checked.held for call in matcher.claims.values())
        verdict: Verdict = "same" if difference is None else "different"
        if checked.is_setup_missing:
            verdict = "incomplete"
            difference = None
            summary = (
                f"The replay stopped at {checked.held[0].title}, which has no record. save_checkpoint(forget_steps=True) may "
                "have deleted it, in which case an agent runs it again."
            )
        elif missing and (difference is not None or ending == "failed"):
            verdict = "incomplete"
            difference = None
            summary = f"The replay cannot be completed, because the history does not contain {missing[0]}."
        elif difference is not None:
            where = "" if difference.number is None else f" at step {difference.number}"
            summary = f"The code differs from the history{where}: {difference.message}"
        else:
            summary = f"The code matches all {replayed} records that were replayed. {self._continuation(checked, ending, error)}"
        if verdict == "same" and error is not None and (recorded := self._other_message(error)):
            checked.note(f"the error has the recorded type, but the recorded message was {recorded[:_SHOWN_MAX]!r}.")
        if skipped := sum(map(matcher.is_before_checkpoint, matcher.unclaimed.values())):
            checked.note(f"the function resumed from the task's checkpoint, and so skipped {skipped} earlier records.")
        notes = (*checked.notes, *(f"the history does not contain {one}." for one in missing[:3] if verdict == "same"))
        task_id = self._history.task["id"]
        return ReplayReport(task_id, verdict, ending, summary, replayed, difference, notes, result, error, stack)

    def _difference(
        self,
        checked: CheckedReplay,
        found: Found | None,
        ending: Ending,
        result: Any,
        error: BaseException | None,
        place: str | None,
    ) -> Difference | None:
        task = self._history.task
        has_completed = self._status == "completed"
        if error is not None and (found is not None or not self._is_recorded_error(error)):
            before = f", before it reaches {title(found.entry)}" if found and found.entry else ", which the recorded run did not"
            step, number = self._recorded(found)
            return Difference("error_changed", f"the function raises {_shown(error)}{before}.", step, number, place)
        if found is not None:
            return Difference(found.code, found.message, *self._recorded(found), found.line or place)
        new = [call for call in checked.held if call.id is None]
        if has_completed and new:
            message = f"the function calls {new[0].title}, which the recorded run did not call."
            return Difference("new_step", message, new[0].name, None, place)
        has_own_result = not task.get("join") and not self._has_planned  # The cluster keeps a planner's graph, not its result.
        if has_completed and ending == "completed" and has_own_result and result != task.get("result"):
            was, now = (encode(one, "result").decode()[:_SHOWN_MAX] for one in (task.get("result"), result))
            return Difference("result_changed", f"the function returns {now}, but the recorded result is {was}.")
        return None

    def _recorded(self, found: Found | None) -> tuple[str | None, int | None]:
        """Returns the name and the number that a step has in the cluster."""
        if found is None or found.entry is None:
            return None, None
        rows = self._history.journal["items"]
        return found.entry.id.name, next((row["number"] for row in rows if StepId.from_wire(row) == found.entry.id), None)

    def _is_recorded_error(self, error: BaseException) -> bool:
        code = ended_by(error).wire.get("error", {}).get("code")
        if self._status in ("cancelled", "cancelling") and code == "cancelled":
            return True
        recorded = self._history.task.get("error") or {}
        return self._status != "completed" and code in (recorded.get("code"), (recorded.get("cause") or {}).get("code"))

    def _other_message(self, error: BaseException) -> str | None:
        """Returns the recorded message if the error has another one. That is no difference, because messages often vary."""
        raised = ended_by(error).wire.get("error", {})
        recorded = self._history.task.get("error") or {}
        if recorded.get("code") != raised.get("code"):
            recorded = recorded.get("cause") or {}
        message = str(recorded.get("message", ""))
        is_same = message[:_SHOWN_MAX] == raised.get("message", "")[:_SHOWN_MAX]
        return None if is_same or raised.get("code") == "cancelled" else message

    def _continuation(self, checked: CheckedReplay, ending: Ending, error: BaseException | None) -> str:
        if error is not None:
            return f"It ends as the recorded run did, with {_shown(error)}."
        gone = "It does not raise the error with which the task failed. " if self._status == "failed" and not checked.held else ""
        if ending == "completed":
            return f"{gone}It returns {'the recorded' if self._status == 'completed' else 'a'} result."
        if ending == "waiting":
            return f"{gone}It waits where the task is waiting."
        return f"An agent would now run {checked.held[0].title}." if checked.held else "An agent would continue from there."


class _MissingKeys(Interference):
    """Adds the keys that the function reads, and that the history lacks, to a list."""

    def __init__(self, history: TaskHistory, missing: list[str]) -> None:
        self._history = history
        self._missing = missing

    def before_read(self, key: str) -> None:
        if key not in self._history.keys:
            self._missing.append(f"the value of the key {key!r}")


def _end_of_stopped_turn(history: TaskHistory) -> StepId | None:
    """Returns the step with which `chat_turn` has recorded a stop, unless a later attempt has continued the turn."""
    rows = history.journal["items"]
    last_epoch = max((row["epoch"] for row in rows), default=0)
    for row in rows:
        if row["name"] != "chat.end" or row["epoch"] != last_epoch:
            continue
        result = row.get("result")
        if isinstance(result, OffloadedValue):
            result = decode(history.blobs.get(result.sha256, b"null"))
        if isinstance(result, Mapping) and result.get("ended") == "stopped":
            return StepId.from_wire(row)
    return None


def _ending_in_users_code(stack: TracebackType | None) -> TracebackType | None:
    """Returns a copy of a traceback with only the user's frames, so that a debugger opens in the task function."""
    links = []
    while stack is not None:
        links.append(stack)
        stack = stack.tb_next
    summaries = [traceback.FrameSummary(one.tb_frame.f_code.co_filename, 0, "", lookup_line=False) for one in links]
    kept = {id(one) for one in users_frames(summaries)}
    for link, summary in zip(reversed(links), reversed(summaries), strict=True):
        if id(summary) in kept:
            stack = TracebackType(stack, link.tb_frame, link.tb_lasti, link.tb_lineno)
    return stack


def _shown(error: BaseException) -> str:
    return ended_by(error).reason[:_SHOWN_MAX].rstrip(".")

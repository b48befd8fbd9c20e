"""Reruns one task with its children, and decides its verdict."""

from __future__ import annotations

import asyncio
import bdb
import contextvars
import dataclasses
from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, Final

from taskquorum.agent.config import TaskFunction
from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.runner.invocation import invoke
from taskquorum.agent.runner.outcome import ended_by
from taskquorum.agent.runner.results import completed
from taskquorum.agent.runtime.callers import call_on
from taskquorum.agent.steps import state_log
from taskquorum.common.json_values import decode
from taskquorum.common.offloading import load
from taskquorum.common.session_ranges import digest_of
from taskquorum.common.task_history import TaskHistory
from taskquorum.testing.environment import TaskEnvironment
from taskquorum.testing.graph_run import Ended
from taskquorum.testing.interference import Interference
from taskquorum.testing.memory_attempt import as_json
from taskquorum.testing.reruns.graph import GraphRerun
from taskquorum.testing.reruns.mode import Finding, Permissions, Rerun
from taskquorum.testing.reruns.records import Records
from taskquorum.testing.reruns.report import TaskRerun, excerpt, reply_text, total
from taskquorum.testing.roles import TestedAttempt

_TIMEOUTS: Final = ("timeout", "deadline_exceeded", "input_timeout")
_RESULT_CHANGED: Final = "the result has changed"


@dataclasses.dataclass(frozen=True)
class Setting:
    """What all tasks of one rerun share."""

    functions: Mapping[str, TaskFunction]
    permissions: Permissions
    currency: str
    history_of: Callable[[str], TaskHistory | None]
    """Returns a child's history. It may block."""


def left_of(limits: Mapping[str, int], spent: Mapping[str, int]) -> dict[str, int]:
    return {unit: max(0, limit - spent.get(unit, 0)) for unit, limit in limits.items()}


class _Requests(Interference):
    """Watches the requests of a task that is rerun."""

    def __init__(self, history: TaskHistory, mode: Rerun) -> None:
        self.model_call_count = 0
        """The number of model calls that have ended, or that were cut off after they had cost something."""
        self._history = history
        self._mode = mode

    def before_read(self, key: str) -> None:
        if key not in self._history.keys:
            engine = self._mode.engine
            call_on(engine.loop, self._mode.halt, Finding("not_checked", "the history lacks the value of a key", key))
            raise engine.ledger.interruption()

    def cost_to_reserve(self, cost: dict[str, int], is_in_step: bool) -> dict[str, int]:
        """Outside a step, `ctx.spend` is about the task's own budget and steps that are probably reused."""
        return cost if is_in_step else {}

    def after_write(self, attempt: TestedAttempt, body: Mapping[str, Any]) -> None:
        for record in body.get("steps", ()):
            code = record.get("error", {}).get("code", "")
            was_refused = code == "unknown_model_price" or code.endswith("BudgetExhausted")
            has_ended = record["status"] in ("completed", "failed") and not was_refused
            if "model" in record.get("notes", {}) and (has_ended or any(record.get("cost", {}).values())):
                self.model_call_count += 1


class TaskRun:
    """Create it on the event loop on which it runs."""

    def __init__(self, setting: Setting, history: TaskHistory, data: Any, limits: Mapping[str, int]) -> None:
        self._setting = setting
        self._history = history
        self._data = data
        self._limits = limits
        self._records = Records(history)
        self._children: list[TaskRerun] = []
        self._members: dict[str, Ended] = {}
        self._environment = _environment_for(history, limits, setting.currency)
        self._attempt = self._environment._task.begin_attempt(asyncio.get_running_loop(), caches_history=False)
        self._mode = Rerun(self._attempt.state, self._records, setting.permissions, self._run_child)
        self._requests = _Requests(history, self._mode)
        self._environment._task.interference = self._requests

    async def run(self) -> TaskRerun:
        task = self._history.task
        old_error = _brief(task.get("error") or {}) if task["status"] == "failed" else None
        found = TaskRerun(task["id"], task["task_type"], self._data, "same", old_result=task.get("result"), old_error=old_error)
        if (obstacle := self._obstacle()) is not None:
            return dataclasses.replace(found, verdict="not_checked", reason=obstacle)
        found = await asyncio.Task(self._call(found), context=contextvars.Context())
        recorded = map(self._records.cost_of, self._records.history.entries.values())
        return dataclasses.replace(
            found,
            **self._finding(found)._asdict(),
            old_cost=total([*recorded, *(child.old_cost for child in self._children)]),
            new_cost=total([self._mode.reused_cost, self._own_spending(), *(child.new_cost for child in self._children)]),
            spent=self._spending(),
            model_calls=self._requests.model_call_count + sum(child.model_calls for child in self._children),
        )

    def _obstacle(self) -> str | None:
        task = self._history.task
        journal = self._records.history
        first = min(journal.entries.values(), key=lambda entry: entry.number, default=None)
        begins_at_checkpoint = (
            task.get("checkpoint") is not None if first is None else "saved" in first.notes or "resumed" in first.notes
        )
        if task.get("join"):
            return "the task's result comes from a graph or from ctx.expand"
        if task["task_type"] not in self._setting.functions:
            return f"there is no function for the task type {task['task_type']!r}"
        if task["status"] not in ("completed", "failed"):
            return f"the task is {task['status']}, so it has no result to compare"
        if task.get("cancel_requested") or _is_stopped_reply(task.get("result")) or self._has_stopped_reply():
            return "the task was stopped before its end"
        if task["status"] == "failed" and _brief(task.get("error") or {})["code"] in _TIMEOUTS:
            return "the task has run out of time, and no time passes in a rerun"
        if self._records.is_from_other_sdk:
            return "the steps were recorded by TypeScript or by an early release"
        if journal.generation and begins_at_checkpoint:
            return "forget_steps has deleted records of the task"
        if self._history.missing:
            return "the session has been edited since the turn read it"
        return None

    def _has_stopped_reply(self) -> bool:
        endings = (entry for entry in self._records.history.entries.values() if entry.id.name == "chat.end")
        return any(_is_stop(decode(entry.result)) for entry in endings)

    async def _call(self, found: TaskRerun) -> TaskRerun:
        attempt = self._attempt
        try:
            returned = await invoke(attempt.context, self._setting.functions[found.task_type], as_json(self._data, "data"))
            stored = decode((await completed(attempt.state, returned)).result or b"null")
            found = dataclasses.replace(found, new_result=await load(self._environment.blobs, stored), has_finished=True)
        except KeyboardInterrupt, bdb.BdbQuit:
            raise
        except BaseException as raised:
            if isinstance(raised, asyncio.CancelledError) and (own := asyncio.current_task()) and own.cancelling():
                raise
            if self._mode.stop is None and (error := ended_by(raised).wire.get("error")):
                found = dataclasses.replace(found, new_error=_brief(error), has_finished=True)
        finally:
            attempt.end()
        return found

    # ---- the verdict ----------------------------------------------------------------------------

    def _finding(self, found: TaskRerun) -> Finding:
        if missed := self._environment.blobs.missed:
            return Finding("not_checked", "the history lacks a blob", missed[0])
        if (obstacle := self._mode.refusal or self._mode.stop) is not None:
            return obstacle
        if not found.has_finished:
            return Finding("not_checked", "the task would be suspended")
        if self._environment.expanded:
            return Finding("stopped", "the children of ctx.expand have no records")
        self._note_omissions()
        # A new failure explains why the later effects are missing. A new wording does not, and nearly every reply has one.
        difference = _difference(found)
        failure = difference if found.new_error is not None else None
        differences = (omission for omission in self._mode.omissions if omission.verdict == "different")
        changes = [omission for omission in differences if not omission.reason.endswith(_RESULT_CHANGED)]
        findings = [*self._mode.doubts_found, failure, *changes, difference, *self._mode.omissions]
        return next(filter(None, findings), Finding("same", ""))

    def _note_omissions(self) -> None:
        has_graph = any(step.key == state_log.KEY for step in self._records.history.entries)
        for entry in sorted(self._records.unused, key=lambda one: one.kind != "effect"):
            has_happened = entry.status == "completed" and entry.cancelled_after is None
            if not has_happened or entry.kind not in ("effect", "question", "child"):
                continue
            if entry.kind == "question" and has_graph:
                reason = "the graph has skipped a question. If a tool asks it, name the tool in --redo"
                self._mode.omissions.append(Finding("not_checked", reason, entry.id.name))
            else:
                self._mode.omissions.append(Finding("different", f"a recorded {entry.kind} no longer happens", entry.id.name))

    # ---- what the function asks for -------------------------------------------------------------

    async def _run_child(self, call: DurableCall, entry: Entry) -> TaskRerun | None:
        is_unchanged = call.fingerprint == entry.notes.get("fingerprint")
        if "graph" in call.request:
            graph = GraphRerun(call.request["graph"], self._history_of, self._run_member, self._members)
            return await graph.run(entry, is_unchanged=is_unchanged)
        task = call.request["task"]
        if task["task_type"] not in self._setting.functions and is_unchanged:
            self._note_missing_function(task["task_type"])
            return None
        return await self._rerun(call.name, task, await self._history_of(entry.child_id))

    async def _history_of(self, task_id: str | None) -> TaskHistory | None:
        return await asyncio.to_thread(self._setting.history_of, task_id) if task_id else None

    def _note_missing_function(self, task_type: str) -> None:
        self._mode.doubts_found.append(Finding("not_checked", f"there is no function for the child {task_type!r}"))

    async def _run_member(
        self, name: str, task: Mapping[str, Any], inputs: Mapping[str, Any], history: TaskHistory | None
    ) -> TaskRerun:
        """Reruns a member of a graph with new inputs. Without a function, an unchanged member keeps its recorded outcome."""
        if history is None:
            return await self._rerun(name, task, None)
        old = history.task
        is_unchanged = (old["task_type"], history.data, history.inputs) == (task["task_type"], task.get("task_data", {}), inputs)
        if task["task_type"] in self._setting.functions or not is_unchanged or old["status"] not in ("completed", "failed"):
            return await self._rerun(name, task, dataclasses.replace(history, inputs=inputs))
        self._note_missing_function(task["task_type"])
        error = _brief(old["error"]) if old["status"] == "failed" else None
        kept = TaskRerun(old["id"], old["task_type"], history.data, "same")
        return dataclasses.replace(kept, new_result=old.get("result"), new_error=error, has_finished=True)

    async def _rerun(self, name: str, task: Mapping[str, Any], history: TaskHistory | None) -> TaskRerun:
        data = task.get("task_data")
        if history is None or history.task["task_type"] != task["task_type"]:
            return TaskRerun("", task["task_type"], data, "stopped", "there is no history")
        run = TaskRun(self._setting, history, {} if data is None else data, left_of(self._limits, self._spending()))
        run._environment.blobs.share(self._environment.blobs)
        child = await run.run()
        self._children.append(child)
        self._environment.max_cost = left_of(self._environment.max_cost, child.spent)
        if child.verdict == "different":
            self._mode.omissions.append(Finding("different", f"in the child {name!r}, {child.reason}", child.detail))
        elif child.verdict in ("stopped", "not_checked"):
            self._mode.doubts_found.append(Finding(child.verdict, f"in the child {name!r}, {child.reason}", child.detail))
        return child

    def _own_spending(self) -> Counter[str]:
        return Counter(self._environment.cost) + self._environment._task.charged_estimates

    def _spending(self) -> dict[str, int]:
        return total([self._own_spending(), *(child.spent for child in self._children)])


def _environment_for(history: TaskHistory, limits: Mapping[str, int], currency: str) -> TaskEnvironment:
    """Returns an environment with the task's identity and inputs, but without its progress."""
    environment = TaskEnvironment(max_cost=limits, check_replay=False)
    environment._restore_inputs(history)
    task = environment._task
    task.memory.task_id = history.task["id"]
    task.memory.task_type = history.task["task_type"]
    task.memory.attempt = max(0, history.task.get("attempts", 1) - 1)
    task.assigned = {**task.assigned, "currency": currency}
    return environment


def _brief(error: Mapping[str, Any]) -> dict[str, str]:
    return {"code": error.get("code", ""), "message": error.get("message", "")}


def _is_stop(ending: Any) -> bool:
    return isinstance(ending, dict) and ending.get("ended") == "stopped"


def _is_stopped_reply(result: Any) -> bool:
    return isinstance(result, dict) and result.get("role") == "assistant" and _is_stop(result.get("metadata"))


def _difference(found: TaskRerun) -> Finding | None:
    """Compares errors by their codes, because messages often vary."""
    old_code = found.old_error and found.old_error["code"]
    if found.new_error is not None:
        code = found.new_error["code"]
        return None if code == old_code else Finding("different", f"the task now fails with {code}", found.new_error["message"])
    new = excerpt(reply_text(found.new_result))
    if found.old_error is not None:
        return Finding("different", f"the task no longer fails with {old_code}", new)
    results = [_comparable(found.old_result), _comparable(found.new_result)]
    if results[0] == results[1] and digest_of(results[:1]) == digest_of(results[1:]):  # For Python, True equals 1.
        return None
    return Finding("different", _RESULT_CHANGED, f"{excerpt(reply_text(found.old_result))} is now {new}")


def _comparable(result: Any) -> Any:
    """Leaves out the ids of tool calls and approvals in a result of `chat_turn`, because every request makes up new ones.

    It also leaves out the sources, which a tool does not emit when its record is used.
    """
    match result:
        case {"role": "assistant", "parts": [*parts]}:
            return {**result, "parts": [_without_ids(part) for part in parts if not _is_source_or_divider(part)]}
    return result


def _is_source_or_divider(part: Any) -> bool:
    return isinstance(part, dict) and part.get("type") in ("source-url", "source-document", "step-start")


def _without_ids(part: Any) -> Any:
    match part:
        case {"toolCallId": _, "approval": {**approval}}:
            return {**part, "toolCallId": None, "approval": {**approval, "id": None}}
        case {"toolCallId": _}:
            return {**part, "toolCallId": None}
    return part

"""The mode of the replay engine that starts with an empty journal, and takes outcomes from the records of an earlier run.

Rules:

* Only `start` lets a step's function be called, and never that of an effect.
* Recorded outcomes are delivered one at a time and in their recorded order, so that races have the same winners.
* A call that the recorded run had cancelled gets no outcome, because the function is expected to cancel it again.
* No time passes. A sleep without a record ends when nothing else can happen.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

import orjson

from taskquorum.agent.attempt.state import AttemptState
from taskquorum.agent.exceptions import BudgetExhausted, Suspended, TaskFailed
from taskquorum.agent.replay.branches import running_step
from taskquorum.agent.replay.call import DurableCall, ModelWork, Stage
from taskquorum.agent.replay.engine import Replay
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.modes import Mode
from taskquorum.agent.replay.warnings import WarningSink
from taskquorum.agent.runtime.callers import call_on
from taskquorum.agent.step_errors import provider_errors
from taskquorum.agent.step_inputs import recorded_inputs
from taskquorum.agent.step_inputs.request_digests import UNKNOWN, is_bookkeeping
from taskquorum.agent.steps import plan_reuse
from taskquorum.common.json_values import encode, text_of
from taskquorum.testing.reruns.records import Records, is_model_call
from taskquorum.testing.reruns.report import TaskRerun, Verdict, excerpt
from taskquorum.testing.step_store import seconds_of

PATIENCE_S: Final = 2.0
"""How long the function's own threads and timers get to make a further call, before a wait is decided without them."""
NEW_SLEEPS_MAX: Final = 1_000
OVER_LIMIT: Final = "the limit on cost has cut the task off"


class Finding(NamedTuple):
    verdict: Verdict
    reason: str
    detail: str = ""


class Permissions(NamedTuple):
    """Steps named in `allow` may run if they have no record. Steps named in `redo` run even if they have one."""

    allow: frozenset[str]
    redo: frozenset[str]
    redone: set[str]
    """The names in `redo` that have matched a step so far."""


RunChild = Callable[[DurableCall, Entry], Awaitable[TaskRerun | None]]
"""Reruns a child from its own history. Returns None if the record of its call is to be used instead."""


class Rerun(Mode):
    is_local = True
    is_rerun = True

    def __init__(self, state: AttemptState, records: Records, permissions: Permissions, run_child: RunChild) -> None:
        self.engine = Replay(state, state.hold, state.costs, state.checkpoints, self)
        self.stop: Finding | None = None
        self.refusal: Finding | None = None
        """A provider's refusal in a chat turn, until the turn has got a response with a reduced history."""
        self.doubts_found: list[Finding] = []
        """The reasons for which an equal result does not show that nothing has changed."""
        self.reused_cost: Counter[str] = Counter()
        self.omissions: list[Finding] = []
        """What the function no longer does. An equal result would hide a missing refund or approval."""
        self._records = records
        self._permissions = permissions
        self._run_child = run_child
        self._due: list[tuple[int, int, DurableCall, Entry]] = []
        self._sleeps: list[tuple[float, int, DurableCall]] = []
        self._slept_s = 0.0
        self._new_sleeps = 0
        self._changed_children: list[DurableCall] = []
        self._unanswered: list[DurableCall] = []
        self._child_ids: dict[DurableCall, str | None] = {}
        self._child_hold = contextlib.ExitStack()
        state.replay = self.engine

    # ---- findings -------------------------------------------------------------------------------

    def halt(self, finding: Finding) -> None:
        if self.engine.ledger.ending is None:
            self.stop = finding
            self.engine.end(Suspended({"await": {}}))

    def check_may_run(self, what: str, allowed_as: str | None = None) -> None:
        if allowed_as in self._permissions.allow:
            return
        advice = (
            "which a rerun never runs" if allowed_as is None else f"which run for real. Pass --allow {allowed_as} if that is safe"
        )
        if (step := running_step.get()) is not None and is_model_call(step):
            step.has_started = False  # It is then not charged its estimate.
        call_on(self.engine.loop, self.halt, Finding("not_checked", f"the task needs {what}, {advice}"))
        raise self.engine.ledger.interruption()

    def records_of_other_run(self) -> Iterable[Entry]:
        return self._records.unused

    def warning_sink(self) -> WarningSink:
        return self

    def doubt(self, code: str, message: str) -> None:
        if code == "change_lost":
            self.doubts_found.append(Finding("not_checked", "a recorded change could not be repeated", message))

    warn = caution = loss = doubt

    def _halt_at(self, call: DurableCall) -> None:
        title = _title(call)
        if call.name == plan_reuse.STEP_NAME:
            self.halt(Finding("not_checked", "a plan that repeats completed tasks has changed"))
        elif call.work is not None and call.work.only_reads:
            self.halt(Finding("not_checked", "the turn reads a part of its session that it has not recorded"))
        elif call.kind == "effect":
            self.halt(Finding("stopped", f"{title} has no record, and was not called", _request_of(call)))
        elif call.kind == "step":
            self.halt(Finding("stopped", f"{title} has no record. Name it in --allow to run it", _request_of(call)))
        else:
            self.halt(Finding("stopped", f"{title} has no recorded outcome", _request_of(call)))

    # ---- new calls ------------------------------------------------------------------------------

    def start(self, call: DurableCall) -> None:
        if not self.engine.prepare(call):
            return
        if names := _names_of(call) & self._permissions.redo:
            self._permissions.redone.update(names)
            self.engine.run(call)
        elif self._records.lacks_digest(call):
            advice = ". Name it in --redo to run it" if call.kind == "step" else ""
            self.halt(Finding("not_checked", f"the record of {_title(call)} has no digest of its request{advice}"))
        elif (entry := self._records.take(call)) is not None:
            self._reuse(call, entry)
        elif call.kind == "sleep":
            self._add_sleep(call)
        elif call.kind == "child":
            self._changed_children.append(call)  # It waits until the unchanged children have taken their records.
        elif self._may_run(call):
            self.engine.run(call)
        else:
            self._halt_at(call)
        self.engine.wake()

    def _may_run(self, call: DurableCall) -> bool:
        if call.kind != "step" or call.work is None:
            return False
        return is_model_call(call) or is_bookkeeping(call.work.function) or bool(_names_of(call) & self._permissions.allow)

    def _reuse(self, call: DurableCall, entry: Entry) -> None:
        inside = list(self._records.take_inside(entry))
        for one in (entry, *inside):
            self.reused_cost += self._records.cost_of(one)
        advice = ". Name it in --redo to check it" if call.kind == "step" else ""
        if call.work is not None and not is_model_call(call) and any(map(self._may_call_model, (entry, *inside))):
            self.doubts_found.append(Finding("not_checked", f"{_title(call)} contains a model call or a child{advice}"))
        if "changed" in entry.notes and "changed_to" not in entry.notes:
            self.doubts_found.append(Finding("not_checked", f"{_title(call)} changes its arguments{advice}"))
        if call.kind == "effect" and (question := self._records.unasked_before(entry)) is not None:
            self.omissions.append(Finding("different", f"{_title(call)} no longer waits for a question", question.id.name))
        function: object = call.work and call.work.function
        if isinstance(function, ModelWork) and "stream_key" in entry.notes:
            for _, release in function.previews(self._records.history.details.get(entry.notes["stream_key"], b"null")):
                release()
        if entry.has_outcome and entry.cancelled_after is None:
            heapq.heappush(self._due, (entry.order, call.sequence, call, entry))
        elif call.kind == "sleep":
            self._add_sleep(call)
        else:
            self._unanswered.append(call)

    def _may_call_model(self, entry: Entry) -> bool:
        return entry.kind == "child" or "model" in entry.notes or "tokens" in self._records.cost_of(entry)

    def _add_sleep(self, call: DurableCall) -> None:
        request = call.request
        if "until" in request:
            ends_s = seconds_of(request["until"]) - time.time()
        else:
            ends_s = self._slept_s + request["sleep_ms"] / 1000
        heapq.heappush(self._sleeps, (ends_s, call.sequence, call))

    # ---- outcomes -------------------------------------------------------------------------------

    def on_idle(self) -> float | None:
        while self._changed_children:
            child = self._changed_children.pop(0)
            if (entry := self._records.take_namesake(child)) is None:
                self._halt_at(child)
                return None
            self._reuse(child, entry)
        while self._due and self._due[0][2].stage is Stage.OVER:
            heapq.heappop(self._due)
        if self.engine.ledger.is_working and (not self._due or self._due[0][2].kind in ("sleep", "child")):
            return None
        if not self._due:
            return self._end_a_wait()
        _, _, call, entry = heapq.heappop(self._due)
        if call.kind == "child":
            # The child has what is left of the limit, so nothing else may start.
            self._child_hold.enter_context(self.engine.holding_outcomes())
            self.engine.execution.spawn(self._finish_child(call, entry)).add_done_callback(self._on_child_done)
        else:
            self._copy_details(call, entry)
            self._write_outcome(call, entry.result, entry.error)
        return None

    def _end_a_wait(self) -> float | None:
        while self._sleeps and self._sleeps[0][2].stage is Stage.OVER:
            heapq.heappop(self._sleeps)
        self._unanswered = [call for call in self._unanswered if call.stage is not Stage.OVER]
        if all(call.is_time_limit for call in self.engine.ledger.pending) or not (self._sleeps or self._unanswered):
            return None
        left_s = self.engine.ledger.moved_at + PATIENCE_S - self.engine.loop.time()
        timeout = self.engine.pace.only_timeout()
        sleep_s = self._sleeps[0][0] - self._slept_s if self._sleeps else float("inf")
        if timeout is not None and timeout.when - self.engine.loop.time() < sleep_s:
            self.engine.pace.expire_timeout(timeout)
            return 0
        if timeout is None and left_s > 0 and self.engine.pace.may_move_by_itself():
            return left_s
        if not self._sleeps:
            self._halt_at(self._unanswered[0])
        elif self._new_sleeps == NEW_SLEEPS_MAX:
            self.halt(Finding("stopped", f"the task has slept {NEW_SLEEPS_MAX:,} times without a record"))
        else:
            self._new_sleeps += 1
            self._slept_s += max(0, sleep_s)
            self._write_outcome(heapq.heappop(self._sleeps)[2], b"null", None)
        return None

    async def _finish_child(self, call: DurableCall, entry: Entry) -> None:
        self._child_ids[call] = entry.child_id
        child = await self._run_child(call, entry)
        if child is None:
            self._write_outcome(call, entry.result, entry.error)
        elif child.has_finished:
            self._write_outcome(call, encode(child.new_result, "result"), child.new_error)
        else:
            self.halt(Finding(child.verdict, f"in {_title(call)}, {child.reason}", child.detail))

    def _on_child_done(self, done: asyncio.Task[None]) -> None:
        if not done.cancelled() and (error := done.exception()) is not None:
            self.halt(Finding("not_checked", "a child could not be rerun", text_of(error)))
        self._child_hold.close()

    def _copy_details(self, call: DurableCall, entry: Entry) -> None:
        details = self._records.history.details
        if (key := entry.notes.get("error_key", "")) in details:
            call.extra_notes["error_key"] = key
            self.engine.history.add_details(key, details[key])
        if "patch" in entry.notes:
            key = entry.notes["patch"][0]
            call.extra_notes["patch"] = [key, self.engine.ledger.delivered]
            if key in details:
                self.engine.history.add_details(key, _without_other_steps(details[key]))

    def _write_outcome(self, call: DurableCall, result: bytes, error: Mapping[str, Any] | None) -> None:
        if error is None:
            written = self.engine.journal.write(self.engine.ledger.record_of(call, "completed"), result)
        else:
            written = self.engine.journal.write({**self.engine.ledger.record_of(call, "failed"), "error": error})
        written.add_done_callback(self._on_written)

    def _on_written(self, done: asyncio.Future[None]) -> None:
        if (error := done.exception()) is not None:
            self.halt(Finding("not_checked", "a record could not be used", text_of(error)))

    def may_deliver(self, call: DurableCall, entry: Entry) -> bool:
        entry.child_id = self._child_ids.pop(call, None)
        finding = _finding_for(call, entry)
        is_in_chat_turn = self.engine.finishing is not None
        if finding is not None and is_in_chat_turn and call.raised is not None and provider_errors.is_final(call.raised):
            self.refusal = finding
        elif finding is not None:
            self.halt(finding)
            return False
        elif "model" in entry.notes and entry.error is None:
            self.refusal = None
        return True


def _finding_for(call: DurableCall, entry: Entry) -> Finding | None:
    """Recognizes an error that says something about the rerun, and nothing about the code."""
    error = call.raised
    if error is None or entry.error is None:
        return None
    if isinstance(error, BudgetExhausted):
        return Finding("not_checked", OVER_LIMIT)
    is_invalid_response = isinstance(error, ValueError) and not isinstance(error, TaskFailed)
    if "model" in call.extra_notes and not is_invalid_response:
        return Finding("not_checked", "a model call has failed", entry.error["message"])
    return None


def _names_of(call: DurableCall) -> set[str]:
    """A tool can be named without the prefix that its adapter adds."""
    if call.kind != "step" or call.work is None or call.work.only_reads:
        return set()
    return {call.name, f".{call.name}".partition(".tool.")[2]}


def _title(call: DurableCall) -> str:
    """Leaves out the parts that differ from task to task: the key, and a question's name, which defaults to its prompt."""
    return "a question" if call.kind == "question" else f"the {call.kind} {call.name!r}"


def _request_of(call: DurableCall) -> str:
    if call.work is None:
        request = call.request.get("question") or call.request.get("task") or {}
        shown = request.get("prompt") or request.get("task_data")
        return "" if shown is None else excerpt(shown)
    if call.noted is not None and call.kind == "step" and call.extra_notes["request"] != UNKNOWN:
        given = recorded_inputs.of_values({"args": call.noted.request()[:1]})
    else:
        given = recorded_inputs.of_call(call.work.function, call.work.arguments, call.work.keywords)
    values = {} if given is None else orjson.loads(given.text)
    keywords = (f"{name}={excerpt(value)}" for name, value in values.get("kwargs", {}).items())
    return f"{call.name}({', '.join([*map(excerpt, values.get('args', ())), *keywords])})"


def _without_other_steps(changes: bytes) -> bytes:
    """Removes the ids of parallel steps from a step's changes to watched values, because they belong to the old journal."""
    kept = {}
    for name, text in orjson.loads(changes).items():
        patch, _, is_parallel = orjson.loads(text)
        kept[name] = orjson.dumps([patch, [], is_parallel]).decode()
    return orjson.dumps(kept)

"""Handles sleeps, child tasks, questions and signals, and decides when they suspend the task.

A task is suspended only while none of its steps is running, so work that is being paid for is never cut off. Branches that await
something other than a durable call delay the suspension for a limited time.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any, Final, Protocol

from taskquorum.agent.exceptions import Cancelled, LeaseLost, Suspended, TaskFailed
from taskquorum.agent.replay.branches import UNCLEAR_S, WORKING_S
from taskquorum.agent.replay.call import THREAD, DurableCall, Outcome, Stage, Waiter
from taskquorum.agent.replay.execution import Execution
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.host import Host
from taskquorum.agent.replay.journal import for_function
from taskquorum.agent.replay.ledger import Ledger, Phase
from taskquorum.agent.replay.pace import Pace
from taskquorum.agent.replay.records import Mark, Status
from taskquorum.agent.replay.semaphores import queueing
from taskquorum.agent.replay.strictness import Strictness
from taskquorum.agent.replay.warnings import WarningSink
from taskquorum.agent.runtime.interpreter import broken_probes
from taskquorum.agent.runtime.memory_waits import resume_time_us
from taskquorum.agent.runtime.persistence import persist
from taskquorum.agent.step_errors import failures
from taskquorum.client.task import FaultyDag
from taskquorum.common.json_values import TooLargeError, encode
from taskquorum.common.offloading import offload_member, offload_tasks
from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, PAYLOAD_BYTES_MAX

POLL_FIRST_S, POLL_MAX_S = 0.1, 2.0
"""Shortest and longest interval for polling for child results and answers while other branches prevent suspension."""
POLL_BESIDE_STREAM_S = 5.0
"""The interval while the agent's stream announces them. It matters only if the stream's node hangs or falls behind."""
KEEP_FROM_ENTRIES = 16
"""With at least this many journal entries, a waiting function is kept in memory, because replaying it would cost more."""

_STATUS: Final[dict[str, Status]] = {"sleep": "sleeping", "child": "called", "question": "asked", "signal": "asked"}
_UNRECORDED_CODES: Final = ("too_many_steps", "steps_unsupported")
_TOO_LARGE: Final = (
    f"the plan is too large, because its tasks have more than {BATCH_BODY_BYTES_MAX >> 20} MiB of JSON. Plan fewer tasks, or "
    "give them less data"
)


class _Engine(Protocol):
    """The methods of `Replay` that this part may call."""

    def cancel_waits(self) -> None: ...
    def catch_up(self, first: DurableCall | None = None) -> None: ...
    def create(self, call: DurableCall) -> None: ...
    def deliver(self, call: DurableCall, entry: Entry) -> bool: ...
    def deliver_unrecorded(self, call: DurableCall, error: BaseException) -> None: ...
    def end(self, cause: BaseException) -> None: ...
    def register(self, calls: list[DurableCall]) -> Waiter: ...
    def write_before_outcomes(self, wire: dict[str, object]) -> None: ...
    def write_first(self, wire: dict[str, object], result: bytes | None = None) -> None: ...


class Waits:
    """Tracks the calls of a task function that are waiting for a time, a child task or an answer."""

    def __init__(
        self, ledger: Ledger, state: Host, warnings: WarningSink, engine: _Engine, pace: Pace, execution: Execution
    ) -> None:
        self._ledger = ledger
        self._state = state
        self._engine = engine
        self._pace = pace
        self._execution = execution
        self._warnings = warnings
        self._sleeps: dict[DurableCall, None] = {}
        self._others: dict[DurableCall, None] = {}
        self._asked: set[Entry] = set()
        self._polled_at = 0.0
        self._answers: dict[Entry, None] = {}
        self._received: Entry | None = None
        self._has_looked_ahead = False

    def release(self) -> None:
        self._asked = set()
        self._answers = {}
        self._received = None

    def observe(self, entry: Entry) -> None:
        """Keeps track of the journal's questions, whether or not the function has reached them."""
        if entry.kind not in ("question", "signal"):
            return
        (self._asked.add if entry.status == "asked" else self._asked.discard)(entry)
        if entry.status == "completed" and "old_answer" not in entry.notes and "closes" not in entry.notes:
            self._answers[entry] = None

    def newest_answer(self) -> Entry | None:
        """Returns the last answer that the function has received at this point of the replay. Thread-safe.

        Before the first one, it is the journal's last answer, because a function may ask only if it has no answer yet.
        """
        answers = [one for one in list(self._answers) if one.status == "completed" and one.cancelled_after is None]
        inside_steps = [one for one in answers if one.parent is not None and one.order <= self._ledger.delivered]
        received = [*inside_steps, *([self._received] if self._received else [])]
        self._has_looked_ahead |= bool(answers) and not received
        return max(received or answers, key=lambda one: one.order, default=None)

    def on_delivered(self, call: DurableCall, entry: Entry) -> None:
        if call.kind in ("question", "signal") and entry.status == "completed" and "closes" not in entry.notes:
            self._received = entry
            if self._has_looked_ahead:
                reason = "ctx.input was read before the task's first question, so a replay gets a later answer from it"
                self._warnings.loss("input_changed", f"{reason}. Use the value that ctx.ask returns.")

    def add(self, call: DurableCall) -> None:
        (self._sleeps if call.kind == "sleep" else self._others)[call] = None

    def discard(self, call: DurableCall) -> None:
        self._sleeps.pop(call, None)
        self._others.pop(call, None)

    def fits(self, call: DurableCall, entry: Entry) -> bool:
        """Returns whether a recorded entry can belong to this kind of call. A completed entry fits any kind, as in earlier
        releases.
        """
        if entry.status == "begun":
            return call.kind == "effect"
        return entry.status not in _STATUS.values() or entry.status == _STATUS.get(call.kind)

    # ---- starting -------------------------------------------------------------------------------

    def start(self, call: DurableCall) -> None:
        wire = {**self._ledger.record_of(call, _STATUS[call.kind]), **call.request}
        if "pages" in wire:
            self._execution.start_work(call, self._write_map(call, wire))
        elif call.kind == "child" and len(encode(wire.get("task") or wire["graph"], "task")) > PAYLOAD_BYTES_MAX:
            self._execution.start_work(call, self._offload_and_write(call, wire))
        else:
            self._write(call, wire)

    async def _write_map(self, call: DurableCall, wire: dict[str, Any]) -> None:
        try:
            async for page in wire.pop("pages")():
                if "map" in wire:
                    await self._ledger.journal.store_page(wire)
                wire["map"] = page
        except Exception as error:  # noqa: BLE001 — the caller receives it.
            self._on_error(call, "called", for_function(error))
        else:
            self._write(call, wire)

    async def _offload_and_write(self, call: DurableCall, wire: dict[str, Any]) -> None:
        journal = self._ledger.journal

        async def offloaded() -> dict[str, Any]:
            if "graph" in wire:
                return {"graph": await offload_tasks(journal.blobs, wire["graph"])}
            return {"task": await offload_member(journal.blobs, wire["task"], "task_data", PAYLOAD_BYTES_MAX)}

        try:
            child = await persist(journal.hold, offloaded)
        except Exception as error:  # noqa: BLE001 — the caller receives it.
            if "graph" in wire and isinstance(error, TooLargeError):
                self._refuse_large_graph(call)
            else:
                self._engine.deliver_unrecorded(call, for_function(error))
        else:
            self._write(call, wire | child)

    def _refuse_large_graph(self, call: DurableCall) -> None:
        """Sends a fault in place of the graph, so that the cluster records the refusal like that of any other plan."""
        call.request = {"graph": FaultyDag(faults=[_TOO_LARGE]).to_wire()}
        self.start(call)

    def _write(self, call: DurableCall, wire: dict[str, Any]) -> None:
        self._ledger.journal.write(wire).add_done_callback(lambda done: self._on_written(call, wire["status"], done))

    def _on_written(self, call: DurableCall, status: Status | Mark, done: asyncio.Future[None]) -> None:
        if (error := done.exception()) is not None:
            self._on_error(call, status, error)

    def _on_error(self, call: DurableCall, status: Status | Mark, error: BaseException) -> None:
        """Handles a failed write. If possible, the error is recorded as the call's outcome, since the function may handle it."""
        if call.stage is Stage.OVER:
            return
        if (resume_us := resume_time_us(error)) is not None:
            self.suspend_until(resume_us)
            return
        if isinstance(error, Cancelled) and not self._state.is_cancelled:
            # The cluster rejected the write because the task is cancelled, and the cancel command has not arrived yet. Interrupt
            # the function now. Otherwise the late command would interrupt its cleanup code.
            self._state.deliver_cancel()
            if not self._state.watches_cancel:
                return
        is_too_large = isinstance(error, TaskFailed) and error.code == "body_too_large"
        if is_too_large and call.request.get("graph", {}).get("tasks"):
            self._refuse_large_graph(call)
        elif status != "failed" and isinstance(error, TaskFailed) and error.code not in _UNRECORDED_CODES:
            call.raised = error
            self._write(call, self._ledger.record_of(call, "failed") | {"error": failures.encode_error(error)})
        else:
            self._engine.deliver_unrecorded(call, call.raised if call.raised and not isinstance(error, LeaseLost) else error)

    # ---- suspending -----------------------------------------------------------------------------

    def suspend_until(self, cluster_us: int) -> None:
        """Suspends the task once its running steps have finished. It resumes at that time, or earlier if a sleep ends."""
        entries = self._ledger.history.entries
        ends_us = [entries[call.id].until_cluster_us for call in self._sleeps if call.id in entries]
        self._engine.end(self.suspension({"until_cluster_us": min([cluster_us, *filter(None, ends_us)])}))

    def suspend_if_idle(self, now: float) -> float | None:
        """Called when nothing can be delivered or started. Suspends the task, or returns the seconds until the next check."""
        ledger = self._ledger
        journal = self._ledger.journal
        if not self._sleeps and not self._others:
            return None
        left_s = self._end_due_sleeps()
        if journal.is_busy:
            return None
        if (
            ledger.is_working
            or (left_s is not None and left_s < self._state.in_memory_s)
            or queueing(self._state.branches).is_shared
        ):
            return self._stay_awake(now, left_s)
        if not self._others and all(call.is_time_limit for call in self._sleeps):
            return left_s  # Do not suspend the task if the only thing it waits for is a `ctx.timeout` around running work.
        if (awake_s := self._awake_s(now)) > 0:
            return self._stay_awake(now, min(awake_s, left_s or awake_s))
        if self._state.is_cancelled:
            self._engine.cancel_waits()
            return 0
        self._engine.catch_up()
        if not self._withdraw_unreached_questions() and not journal.is_busy and ledger.ending is None:
            self._suspend()
        return None

    def _end_due_sleeps(self) -> float | None:
        """Records the completion of the sleeps that are due. Returns the seconds until the next sleep is due."""
        ledger = self._ledger
        cluster_us = self._ledger.journal.cluster_us()
        for call in sorted(self._sleeps, key=self._until_us):
            if (left_us := self._until_us(call) - cluster_us) > 0:
                return left_us / 1e6
            self._engine.catch_up()
            del self._sleeps[call]
            if ledger.ending is not None:
                return None
            self._write(call, self._end_of(call))
        return None

    def _end_of(self, sleep: DurableCall) -> dict[str, Any]:
        if not sleep.is_time_limit:
            return self._ledger.record_of(sleep, "completed")
        sleep.raised = TimeoutError(
            f"the block of ctx.timeout(name={sleep.name!r}) did not finish in time. Catch TimeoutError, or allow more time."
        )
        return self._ledger.record_of(sleep, "failed") | {"error": failures.encode_error(sleep.raised)}

    def is_late(self, entry: Entry) -> bool:
        """Returns whether an outcome has arrived after a timer was due, and no attempt has acted on it yet."""
        if not any(self._until_us(call) < entry.arrived_cluster_us for call in self._sleeps) or entry.is_reopened:
            return False
        return all(max(one.called_after, one.cancelled_after or 0) < entry.order for one in self._ledger.history.entries.values())

    def put_timers_first(self, outcomes: set[Entry]) -> None:
        """Records the end of the earliest timer, and moves the outcomes that have arrived since behind it."""
        ledger = self._ledger
        sleep = min(self._sleeps, key=self._until_us)
        self._engine.catch_up()
        if ledger.ending is None:
            del self._sleeps[sleep]
            self._ledger.late |= outcomes
            self._engine.write_before_outcomes(self._end_of(sleep))
            for entry in sorted(outcomes, key=lambda one: one.order):
                self._engine.write_before_outcomes({**entry.id.to_wire(), "status": "defer"})

    def _until_us(self, call: DurableCall) -> int:
        assert call.id is not None
        return self._ledger.history.entries[call.id].until_cluster_us

    def _stay_awake(self, now: float, seconds: float | None) -> float | None:
        if not self._others or self._ledger.history.last_number == 0:
            return seconds
        interval_s = min(POLL_MAX_S, max(POLL_FIRST_S, (now - self._ledger.moved_at) / 10))
        if self._ledger.journal.is_announced:
            interval_s = POLL_BESIDE_STREAM_S
        self._polled_at = max(self._polled_at, self._ledger.moved_at)
        if now >= self._polled_at + interval_s or self._ledger.journal.announced > self._ledger.history.last_number:
            self._polled_at = now
            self._ledger.journal.refresh()
        return min(seconds or interval_s, self._polled_at + interval_s - now)

    def _awake_s(self, now: float) -> float:
        """Returns the seconds for which suspension is delayed by branches that await something other than a durable call."""
        ledger = self._ledger
        # Suspend sooner in two cases. A child task may need this task's slot. Or a thread is in a durable wait, and the coroutine
        # that looks busy is probably just waiting for that thread.
        needs_slot = any(call.kind == "child" for call in self._others) and not self._state.requests.has_free_slot()
        has_threads = self._has_threads()
        latest = ledger.moved_at + (UNCLEAR_S if needs_slot or has_threads else WORKING_S)
        until = latest if has_threads else now
        for _, blocked in self._pace.blocked_branches():
            if blocked.patience_s and (blocked.wakes_at is None or blocked.wakes_at <= latest):
                until = max(until, min(latest, ledger.moved_at + blocked.patience_s))
            if blocked.patience_s == WORKING_S and blocked.wakes_at is not None and blocked.wakes_at <= latest:
                until = max(until, blocked.wakes_at + 0.001)
            if blocked.expires_at is not None and blocked.expires_at <= latest and not needs_slot:
                is_imminent = blocked.expires_at < now + UNCLEAR_S
                until = max(until, blocked.expires_at + 0.001) if is_imminent or self._question_to_show() is None else until
        return until - now

    def _has_threads(self) -> bool:
        return any(call.branch == THREAD for call in (*self._sleeps, *self._others))

    def _question_to_show(self) -> Entry | None:
        """Returns the newest open question if the task still has to be suspended to make it visible, or None.

        People find questions by listing tasks with the status `input_required`, which only a suspended task has. However, an
        asyncio timeout stops counting during a suspension. If a question is inside a short asyncio timeout, the task is therefore
        first suspended for that long, and then resumed and kept running until the timeout expires.
        """
        history = self._ledger.history
        asked = [history.entries[call.id] for call in self._others if call.kind != "child" and call.id is not None]
        newest = max(asked, key=lambda entry: entry.number, default=None)
        number, until_us = history.notes.get("shown_question", (0, 0))
        is_over = newest is not None and newest.number == number and until_us <= self._ledger.journal.cluster_us()
        return None if is_over else newest

    def _withdraw_unreached_questions(self) -> bool:
        """Withdraws the open questions that the function no longer waits for. Returns whether there were any."""
        waited_for = {call.id for call in self._others}
        unreached = [entry for entry in self._asked if entry.id not in waited_for and not self._follows_decision(entry)]
        for entry in sorted(unreached, key=lambda one: one.number):
            self._asked.discard(entry)
            self._engine.write_first({**entry.id.to_wire(), "status": "reopen"})
        return bool(unreached)

    def _follows_decision(self, question: Entry) -> bool:
        """Returns whether the question is about an effect inside another one, which is still waiting for its own decision.

        The inner question suspends the outer effect, which then needs a decision again. Withdrawing the inner question at that
        point could make a person answer the outer one without end.
        """
        ledger = self._ledger
        if "optional" not in question.notes or question.parent is None:
            return False
        entry = ledger.history.entries.get(question.parent)
        while entry is not None and entry.parent is not None:
            if (outer := ledger.matcher.claims.get(entry.parent)) is not None:
                return outer.is_in_doubt and outer in ledger.pending
            entry = ledger.history.entries.get(entry.parent)
        return False

    def _suspend(self) -> None:
        if not self._state.may_suspend:
            return
        ledger = self._ledger
        blocked = [one for _, one in self._pace.blocked_branches()]
        name = next(call for call in (*self._others, *self._sleeps) if not call.is_time_limit).title
        limit_s = min((one.expires_at - ledger.loop.time() for one in blocked if one.expires_at is not None), default=None)
        ends_us = [self._until_us(call) for call in self._sleeps]
        # A timeout around I/O or a timer belongs to that work, which starts again as a whole.
        encloses_wait = any(one.expires_at is not None and not one.patience_s for one in blocked)
        if encloses_wait and self._state.strictness is Strictness.FULL:
            reason = (
                f"an asyncio timeout or a step's timeout= around {name} would start again after the wait, so it may not expire"
            )
            remedy = "Replace it with `async with ctx.timeout(seconds)`, and retry the task."
            return self._warnings.loss("timeout_not_durable", f"{reason}. {remedy}")
        if limit_s is not None and limit_s <= WORKING_S and (question := self._question_to_show()) is not None:
            if ledger.history.notes.get("shown_question", (0, 0))[0] != question.number:
                ledger.history.notes["shown_question"] = question.number, ledger.journal.cluster_us() + int(limit_s * 1e6)
            ends_us.append(ledger.history.notes["shown_question"][1])
            reason = f"an asyncio timeout around {name} starts again after the suspension, so it can take twice as long"
            self._warnings.warn("timeout_not_durable", f"{reason}. Use `async with ctx.timeout(seconds)` instead")
        elif limit_s is not None:
            if (timeout := self._pace.only_timeout()) is not None:
                if (due_us := self._timeout_due_us(limit_s)) <= ledger.journal.cluster_us():
                    del ledger.history.notes["timeout_due"]
                    return self._pace.expire_timeout(timeout)
                ends_us.append(due_us)
            reason = f"an asyncio timeout around {name} starts again with each suspension, so it can expire late or never"
            self._warnings.warn("timeout_not_durable", f"{reason}. Use `async with ctx.timeout(seconds)` instead")
        if not self._has_threads() and any(one.patience_s == WORKING_S and one.wakes_at is None for one in blocked):
            reason = f"the wait for {name} has interrupted a branch that was waiting for I/O or a thread outside a step"
            self._warnings.warn("work_interrupted", f"{reason}, so that work will run again. Put it in a step")
        if unseen := broken_probes():
            self._warnings.warn(
                "python_unsupported",
                f"on {sys.implementation.name} {sys.version.split()[0]}, the SDK cannot see {', '.join(unseen)}, so it may "
                "suspend the task at the wrong time. Upgrade taskquorum, or run the agent on a Python that it supports",
            )
        if ledger.journal.is_busy:
            return
        conditions: dict[str, Any] = {}
        if ends_us:
            conditions["until_cluster_us"] = min(ends_us)
        if waiters := {call.waiter for call in self._others if call.kind == "child" and call.waiter is not None}:
            # Wake the task only when enough child tasks have finished to complete at least one `ctx.call` or `ctx.gather`.
            conditions["calls_ended"] = ledger.history.calls_ended + min(waiter.left for waiter in waiters)
        suspension = self.suspension(conditions)
        has_timers = any(one.patience_s > UNCLEAR_S or one.wakes_at or one.expires_at for one in blocked)
        is_worth_keeping = len(ledger.history.entries) >= KEEP_FROM_ENTRIES
        if not (is_worth_keeping and not has_timers and not ledger.running and self._state.try_to_keep(suspension)):
            self._engine.end(suspension)

    def _timeout_due_us(self, limit_s: float) -> int:
        """Returns the cluster time at which an asyncio timeout expires.

        The time is fixed at the task's first suspension, and is kept across later suspensions until the journal gets a new row.
        """
        history = self._ledger.history
        if history.notes.get("timeout_due", (-1, 0))[0] != history.last_number:
            history.notes["timeout_due"] = history.last_number, self._ledger.journal.cluster_us() + int(limit_s * 1e6)
        return history.notes["timeout_due"][1]

    def suspension(self, conditions: dict[str, Any]) -> Suspended:
        """Returns the exception that suspends the task until one of the conditions is met or a question is answered."""
        ledger = self._ledger
        notes = {**ledger.history.notes, "cost_counted_until": ledger.cost_counted_until}
        if ledger.phase is Phase.LIVE:
            notes.setdefault("newer_apis", True)
        return Suspended({"await": {**conditions, "seen_number": ledger.history.last_number, "notes": notes}})

    def pass_or_suspend(self, call: DurableCall) -> None:
        """Handles a question that is used as a bare statement without `await`.

        Such a question acts as a gate: the function continues if it has been answered, and is suspended otherwise.
        """
        ledger = self._ledger
        call.is_ordered = False
        waiter = self._engine.register([call])
        if ledger.ending is not None:
            raise ledger.interruption()
        entry = ledger.history.entries.get(call.id) if call.id else None
        if entry is not None and entry.status == "completed":
            self._engine.deliver(call, entry)
        if call.stage is Stage.OVER and isinstance(waiter.outcomes.get(call), Outcome):
            return
        if self._state.is_cancelled:
            raise Cancelled(f"task {self._state.key[0]} was cancelled")
        if call.stage is Stage.NEW:
            if call.id is None:
                self._engine.create(call)
            self.start(call)
        waiter.future.cancel()
        self._engine.end(self.suspension({}))
        raise ledger.interruption()

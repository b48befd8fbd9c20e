"""The replay engine. It runs one task function against its journal, on the agent's event loop, by five rules:

1. A call takes the record that has its name, its key and its inputs. If the record at its position has other inputs, the task
   fails. A lenient replay takes that record, and gets a warning (matching.py, strictness.py).

2. Outcomes are delivered one at a time, in journal order (delivery.py). After each one, the engine waits until all coroutines of
   the function are idle (pace.py). Calls from threads have no order, and get their outcomes at once.

3. New work starts only when no recorded outcome is left to deliver. Its outcome is stored before the function gets it. A step
   that is the task's only pending work cannot race with anything, so it does not wait for the function to be idle.

4. An effect is recorded as begun before its function is called. If it may have happened, it is called again only after `verify`
   or a person has said that it has not (effects/doubts.py).

5. To end an attempt, the engine raises an exception in every pending call, and starts nothing new. The attempt ends as decided
   even if the function catches that exception.

The engine's `Mode` decides how new work starts: for real, not at all in a check, or from another run's records (modes.py).
The journals of earlier releases need exceptions to these rules, which legacy/__init__.py lists.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import sys
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import Any, Final

from taskquorum.agent.exceptions import Cancelled, LeaseLost, TaskFailed
from taskquorum.agent.replay.branches import Turn
from taskquorum.agent.replay.call import (
    THREAD,
    Activity,
    DurableCall,
    ModelWork,
    Outcome,
    Preview,
    Stage,
    Waiter,
)
from taskquorum.agent.replay.cancellations import Cancellations
from taskquorum.agent.replay.checkpoints import Checkpoints
from taskquorum.agent.replay.costs import Costs
from taskquorum.agent.replay.delivery import Delivery
from taskquorum.agent.replay.divergence import Divergence
from taskquorum.agent.replay.effects.doubts import Doubts
from taskquorum.agent.replay.execution import Execution
from taskquorum.agent.replay.finishing import Finishing
from taskquorum.agent.replay.history import Entry, History
from taskquorum.agent.replay.host import Holding, Host
from taskquorum.agent.replay.input_changes import InputChanges
from taskquorum.agent.replay.ledger import Ledger, Life, Phase
from taskquorum.agent.replay.legacy import order
from taskquorum.agent.replay.legacy.answers import LegacyAnswers
from taskquorum.agent.replay.matching import Match, Matcher
from taskquorum.agent.replay.modes import Live, Mode
from taskquorum.agent.replay.pace import Pace
from taskquorum.agent.replay.recording import Recording
from taskquorum.agent.replay.records import Notes
from taskquorum.agent.replay.semaphores import queueing
from taskquorum.agent.replay.strictness import Strictness, strictness_of
from taskquorum.agent.replay.waits import Waits
from taskquorum.agent.replay.warnings import Report, Warnings, WarningSink
from taskquorum.agent.replay.watching import Watching
from taskquorum.agent.runtime.callers import EngineFuture, call_on
from taskquorum.agent.step_errors.error_details import CUT

UNWINDING_S: Final = 1.0
"""Maximum seconds for which the rest of the task function is paused while a cancelled step cleans up."""
EXACT_NAMES_MAX: Final = 8
_SEQUENCE: Final = attrgetter("sequence")


class Replay:
    """Coordinates the durable calls of one run of a task function."""

    written_by: str | None = None
    """The agent version that had recorded the last step when this run began."""
    has_old_model_calls = False
    """True once the function has received a model response that a release with fewer kinds of tool steps has recorded."""
    loaded_bytes = 0
    """The size of the results that the function has received from blobs."""
    finishing: Finishing | None = None
    """Set while the function runs a block whose unfinished work it will store, such as a chat turn's reply."""

    def __init__(self, state: Host, hold: Holding, costs: Costs, checkpoints: Checkpoints, mode: Mode | None = None) -> None:
        self.state = state
        self.mode = mode or Live(self)
        self.loop = state.requests.loop
        self._hold = hold
        self._costs = costs
        self.checkpoints = checkpoints
        self.journal = self.mode.open_journal(state.requests, hold, self._on_entries, self.restart)
        self.warnings = self.mode.warning_sink() or self._open_warnings()
        self.journal.on_error = self._on_journal_error
        self.ledger = Ledger(self.loop, self.journal, has_steps=bool(state.assignment.get("has_steps")))
        self.call_dropped_after_error = ""
        """The error message for a call that was never awaited, if an error in between may explain why. It is reported more
        leniently.
        """
        self.divergence = Divergence(self.ledger, self.warnings, self.refuse)
        self.replayed_count = 0
        self.changes = InputChanges(self.ledger, state, self.warnings)
        self.watching = Watching(state.branches, self.warnings)
        self.pace = Pace(self.ledger, state, self._advance, self.end)
        self.recording = Recording(self.ledger, state, self.warnings, self.wall_ms)
        self.execution = Execution(self.ledger, state, self.warnings, costs, self, self.changes, self.watching, self.recording)
        self.cancellations = Cancellations(self.ledger, state, self.warnings, self, self.pace, self.changes)
        self.wake = self.pace.wake
        self._loading: asyncio.Future[None] | None = None
        self._holds = self._barriers = 0
        self.follows_error = False
        self._lossy_errors: list[tuple[Report, str]] = []
        self.begin()
        state.branches.on_run = self.pace.on_branch_run
        checkpoints.ledger = self.ledger

    def _open_warnings(self) -> WarningSink:
        def attach(code: str, message: str) -> None:
            self.state.log_warning(code, message)
            call_on(self.loop, self.journal.warn, code, message)

        refuse = functools.partial(call_on, self.loop, self.refuse)
        return Warnings(attach, refuse, self.state)

    def has_warned(self, message: str) -> bool:
        return isinstance(self.warnings, Warnings) and message in self.warnings.messages

    def restart(self) -> None:
        """Finishes the attempt without a failure, so that the next attempt starts immediately."""
        self.suspend({})

    def begin(self) -> None:
        """Resets the replay to start from the entries that are now in `history`."""
        ledger = self.ledger
        state = self.state
        ledger.begin(Matcher(self.history, lambda: self.checkpoints.resumed_from, state.branches.origins, self.pace.has_branch))
        self.waits = Waits(ledger, state, self.warnings, self, self.pace, self.execution)
        self.delivery = Delivery(ledger, state, self.warnings, self, self.pace, self.waits)
        self._legacy_answers: LegacyAnswers | None = None
        self._doubts: Doubts | None = None
        self.logs: dict[str, Any] = {}
        """The open `StateLog` for each name."""
        self._startable: dict[DurableCall, None] = {}
        self._last_called: list[Entry] = []
        self._last_recorded = 0
        state.strictness = strictness_of(state.strict_replay, self.history)
        state.branches.has_old_names = ledger.matcher.has_old_branches
        if not (entries := list(self.history.entries.values())):
            return
        for entry in entries:
            self.delivery.expect(entry)
            self.waits.observe(entry)
        # Create these two lazy objects now, because they must read the journal entries before this run changes any.
        self._doubts, self._legacy_answers = self.doubts, self.legacy_answers
        visible = [one for one in entries if one.parent is None and not one.is_reopened]
        newest = max((one.called_after for one in visible), default=0)
        self._last_called = [one for one in visible if one.called_after == newest]
        self._last_recorded = max((one.order for one in visible if one.kind in ("step", "effect", "sleep")), default=0)

    def release(self) -> None:
        """Drops all journal entries and calls to free their memory.

        If the task function makes another durable call afterwards, that call still raises the exception that stops the function.
        """
        # The history is replaced instead of emptied, because that of a suspended task stays in the agent's cache.
        self.journal.history = History()
        self.ledger.release()
        self.delivery.release()
        self.waits.release()
        self._doubts = None
        self._last_called = []
        self.logs = {}

    @property
    def history(self) -> History:
        return self.journal.history

    @property
    def doubts(self) -> Doubts:
        if self._doubts is None:
            self._doubts = Doubts(self.ledger, self.state.assignment.get("effects_in_doubt", ()))
        return self._doubts

    @property
    def legacy_answers(self) -> LegacyAnswers:
        if self._legacy_answers is None:
            self._legacy_answers = LegacyAnswers(self.ledger, self, lambda: self.state.old_answers)
        return self._legacy_answers

    async def load(self) -> None:
        """Reads the journal of earlier attempts, once."""
        if self._loading is None:
            self._loading = self.execution.spawn(self._load())
        await asyncio.shield(self._loading)

    async def _load(self) -> None:
        await self.journal.load()
        history = self.history
        history.has_checkpoint = self.state.assignment.get("checkpoint") is not None
        self.written_by = self.history.version
        self._hold.reads.update(history.reads)
        self.begin()
        self.ledger.on_loaded()
        self.ledger.began_at = self.ledger.moved_at = self.loop.time()
        if order.needs_start(history):
            self.journal.note(ordered_after=history.last_number)
        self.divergence.check_lost_state()

    @property
    def is_replaying(self) -> bool:
        """Whether an earlier attempt is known to have got further than the function is now. Thread-safe."""
        if self.ledger.phase is not Phase.REPLAYING:
            return self.ledger.phase is Phase.LOADING
        matcher = self.ledger.matcher
        if any(one.id in matcher.unclaimed and (one.is_legacy or matcher.is_expected(one)) for one in self._last_called):
            return True
        return self.ledger.delivered < self._last_recorded and bool(self.ledger.pending) and self.checkpoints.resumed_from is None

    # ---- calls ----------------------------------------------------------------------------------

    def register(self, calls: list[DurableCall]) -> Waiter:
        """Registers calls that the function has started to wait for, and matches them with their records."""
        ledger = self.ledger
        self._check_may_call(calls)
        if self.cancellations.after_error:
            self.cancellations.confirm()
        waiter = Waiter(calls, EngineFuture(loop=self.loop))
        now_ms = self.wall_ms()
        ledger.moved_at = self.loop.time()
        for call in calls:
            call.waiter = waiter
            call.called_after = ledger.delivered
            call.follows_error = self.follows_error
            call.sequence = ledger.sequence = ledger.sequence + 1
            if call.is_resumed:
                call.called_after = max(call.called_after, ledger.matcher.checkpoint_order)
            if call.place is not None:
                # A retry from a skipped step must also undo this call.
                call.called_after = max(call.called_after, ledger.skipped_until)
            notes = call.extra_notes
            notes["data_version"] = self.journal.history.data_version
            notes["start_ms"] = now_ms
            notes["strict"] = self.state.strictness is Strictness.FULL
            notes |= self.timing(call)
            ledger.pending[call] = None
            ledger.calls.append(call)
            # A step with calls in `inner` counts as waiting for them. Do not add `ctx.timeout`, because the step keeps working
            # while its timeout counts down.
            if call.outer is not None and not call.is_time_limit:
                call.outer.inner.add(call)
            if (match := ledger.matcher.at_own_place(call)) is not None:
                self._claim(call, match)
        has_nothing_to_replay = call.id is None and not ledger.matcher.unclaimed
        if has_nothing_to_replay and not ledger.running and self._is_alone(call):
            self.pace.keep_running()
            self.mode.start(call)
            return waiter
        for call in calls:
            if call.id is not None:
                continue
            has_old_answer = bool(self.state.old_answers) and self.legacy_answers.answer(call)
            if call.is_ordered and not has_old_answer:
                self.delivery.add_unmatched(call)
        if unordered := [call for call in calls if call.id is None and not call.is_ordered]:
            self.match_loosely(unordered, lambda entry: True)
            for call in unordered:
                if call.id is None:
                    self.delivery.add_unmatched(call)
        self.wake()
        return waiter

    def _check_may_call(self, calls: list[DurableCall]) -> None:
        """Raises the exception that ends the attempt, if it is ending or if these calls show that it must."""
        ledger = self.ledger
        if ledger.dropped_call and sys.exception() is None:
            self.refuse("not_awaited", ledger.dropped_call)
        may_have_used_records = self._lossy_errors or ledger.recorded_until or calls[0].outer is not None
        if ledger.life is Life.ACTIVE and may_have_used_records:
            self.warn_about_lossy_errors()
            rightful_owner = next(filter(ledger.matcher.was_given_away, calls), None)
            if rightful_owner is not None and self.require_equal_inputs(rightful_owner):
                self.restart()
        if ledger.life is Life.CLOSED and ledger.ending is None:
            raise RuntimeError(
                f"{calls[0].title} was called for the task {self.state.key[0]}, whose function has already finished. A loop that "
                "several tasks share cannot call steps. Let each task wait for the loop inside a step of its own."
            )
        if ledger.life is not Life.ACTIVE:
            calls[0].cut_off_outer_steps()
            raise ledger.interruption()
        # Reject calls that a revoked attempt makes from its `finally` blocks. If the agent is wrong about the revocation, the
        # cluster would accept their records, and the journal would hold calls that a replay does not make.
        if self._hold.lost_reason:
            self._hold.check_held()

    def _is_alone(self, call: DurableCall) -> bool:
        """Returns True if the call is a top-level step, the replay is over, and no other call or coroutine is pending."""
        ledger = self.ledger
        state = self.state
        is_plain_step = call.is_ordered and call.work is not None and call.outer is None
        is_live = ledger.phase is Phase.LIVE and ledger.life is Life.ACTIVE and not (state.is_kept or self.mode.is_local)
        has_rival = len(ledger.pending) != 1 or state.branches.spawned or state.is_cancel_pending
        must_wait = self._holds or self._barriers or self.delivery.queue or self.cancellations.unwinding
        return is_plain_step and is_live and not has_rival and not must_wait

    def require_equal_inputs(self, call: DurableCall) -> bool:
        """Notes that calls with this name may take only records whose digests are equal. Returns whether the note is new."""
        names = self.history.notes.get("equal_inputs", ())
        is_new = call.name not in names and len(names) < EXACT_NAMES_MAX
        if is_new:
            self.journal.note(equal_inputs=[*names, call.name])
        return is_new

    def warn_about_lossy_errors(self) -> None:
        """Called when the function continues, which shows that it has handled the errors that it has received."""
        while self._lossy_errors:
            report, message = self._lossy_errors.pop(0)
            report("error_not_recorded", message)

    def wall_ms(self) -> int:
        """Returns the time that is recorded for people to read. A replay does not depend on it."""
        return time.time_ns() // 1_000_000

    def timing(self, call: DurableCall) -> Notes:
        """Returns the timing data that is recorded with a call: the elapsed time, and whether a timer or I/O triggered the call.

        A replay uses it to decide how long to wait for the same call.
        """
        notes: Notes = {
            "at_ms": round((self.loop.time() - self.ledger.began_at) * 1000),
            "woken": self.pace.is_woken and call.outer is None,
        }
        if self.pace.has_expired:
            notes["after_timeout"] = True
        return notes

    async def wait(self, waiter: Waiter) -> None:
        """Waits until the waiter's future completes. If the function cancels the wait, the cancellation is recorded."""
        while True:
            try:
                return await waiter.future
            except asyncio.CancelledError:
                waiter.future = EngineFuture(loop=self.loop)
                if not self.cancellations.is_ignored(waiter) and await self.cancellations.cancel(waiter):
                    raise

    def match_loosely(self, calls: Iterable[DurableCall], allowed: Callable[[Entry], bool], *, only_one: bool = False) -> bool:
        """Finds records for calls that had no exact match, first by inputs alone and then by position alone.

        Returns whether any call was matched.
        """
        found = False
        left = []
        for call in calls:
            if (match := self.ledger.matcher.by_inputs(call, allowed)) is None:
                left.append(call)
                continue
            self._claim(call, match)
            if only_one:
                return True
            found = True
        for call in left:
            may_match_by_position = self.state.strictness is Strictness.LENIENT or "gist" in call.extra_notes
            if may_match_by_position and self.ledger.matcher.misplaced(call):
                # An earlier call was wrongly given this call's record. Restart the function, and match calls with this name only
                # by their inputs. The restart is safe, because no new work has started yet.
                self.journal.note(exact=[*self.history.notes.get("exact", ()), list(call.group)][-EXACT_NAMES_MAX:])
                self.restart()
                return True
            if (match := self.ledger.matcher.by_position(call, allowed)) is not None:
                self._claim(call, match)
                if only_one:
                    return True
                found = True
        return found

    def _claim(self, call: DurableCall, match: Match) -> None:
        entry = match.entry
        self.mode.on_claim(call, match)
        self.ledger.matcher.claim(call, entry)
        self.delivery.on_claimed(call, entry)
        if call.kind == "effect":
            self.doubts.on_claimed(call, entry)
        if "start_ms" in entry.notes and not entry.is_reopened:
            call.extra_notes["start_ms"] = entry.notes["start_ms"]
        has_begun = entry.status != "open" or entry.id in self.ledger.matcher.enclosing
        is_certain = not match.doubt and not match.is_by_gist
        if has_begun and is_certain and not entry.is_legacy:
            call.fingerprint = entry.notes.get("fingerprint")
        if entry.has_outcome:
            self._check_question(call)
        self.divergence.check_match(call, match, has_same_kind=self.waits.fits(call, entry))
        if call.work is not None and (entry.has_outcome or entry.cancelled_after is not None):
            self.delivery.preview(entry, self._previews(call, entry), in_order=call.is_ordered and self.history.is_ordered(entry))
        self._follow(call, entry)
        self.mode.on_claimed()

    def _check_question(self, call: DurableCall) -> None:
        """Ends the attempt if an answer follows a key that has changed. The cluster then resolves that conflict, and the task
        asks again (invariants.md: answer-fits-its-data).
        """
        key = self.state.changed_key
        if key is None or call.kind != "question" or call.extra_notes.get("matched"):
            return
        if not (self.state.is_cancel_pending or self.state.is_cancelled):
            self.refuse("step_changed", f"{call.title} follows a read of the key {key!r}, which has changed. Retry the task.")

    def _previews(self, call: DurableCall, entry: Entry) -> Iterator[Preview]:
        function: object = call.work and call.work.function
        if isinstance(function, ModelWork):
            yield from function.previews(self.history.details.get(entry.notes.get("stream_key", ""), entry.result))
        if "patch" in entry.notes and entry.cancelled_after is None:
            yield entry.notes["patch"][1], lambda: self.watching.restore(call, entry, self.history)

    def _follow(self, call: DurableCall, entry: Entry) -> None:
        """Advances a call according to the current state of its entry."""
        if call.stage is Stage.OVER or self.ledger.ending is not None or entry.cancelled_after is not None:
            return
        if entry.has_outcome or order.is_sleep_over(entry, self.journal.cluster_us()):
            self.waits.discard(call)
            if call.is_ordered and self.history.is_ordered(entry) and not self.cancellations.is_inside_unwinding(call):
                self.delivery.offer(entry)
            elif "old_answer" in entry.notes:
                self.deliver(call, entry)
            else:
                # Earlier releases took three event loop iterations to replay a step. Keep that delay, so that races have the same
                # winner.
                self._holds += 1
                self.loop.call_soon(self.loop.call_soon, self._deliver_unordered, call, entry)
        elif entry.status in ("sleeping", "called", "asked"):
            call.start()
            self.waits.add(call)
        elif call.stage is Stage.NEW and entry.id in self.ledger.matcher.enclosing:
            self._start(call)  # Start the step now, because later outcomes may depend on the entries nested in it.
        elif call.stage is Stage.NEW:
            self._startable[call] = None

    def _on_entries(self, entries: Sequence[Entry]) -> None:
        if self.ledger.phase is Phase.LOADING or (len(entries) == 1 and self._delivers_at_once(entries[0])):
            return
        for entry in entries:
            self.waits.observe(entry)
            if (call := self.ledger.matcher.claims.get(entry.id)) is not None:
                self._follow(call, entry)
        self.wake()

    def _delivers_at_once(self, entry: Entry) -> bool:
        """Delivers a step's result immediately if the task function is waiting only for that step. Returns whether it did."""
        call = self.ledger.matcher.claims.get(entry.id)
        if call is None or entry.status != "completed" or entry.cancelled_after is not None or call.stage is not Stage.STARTED:
            return False
        if len(self.ledger.running) != 1 or call not in self.ledger.running or not self._is_alone(call):
            return False
        assert call.waiter is not None
        if not self.history.is_ordered(entry) or not self.pace.wake_after_resuming(call.waiter.future):
            return False
        call.is_delivered_at_once = True
        self.deliver(call, entry)
        return True

    def _on_journal_error(self, error: Exception) -> None:
        if isinstance(error, TaskFailed) and error.code == "too_many_steps":
            # The journal is full. Do not fail the attempt here, because the next step raises the same error where the task
            # function can catch it.
            return
        self.end(error)

    # ---- outcomes -------------------------------------------------------------------------------

    def is_deliverable(self, call: DurableCall, entry: Entry) -> bool:
        if not entry.has_outcome or entry.cancelled_after is not None:
            return False
        # Cancelling a task also cancels its children. Hold back a child's "cancelled" error until the function has been notified
        # of its own cancellation.
        is_cancelled_child = call.kind == "child" and entry.error is not None and entry.error["code"] == "cancelled"
        return not (is_cancelled_child and self.state.is_cancel_pending and entry.order > self._last_recorded)

    def deliver(self, call: DurableCall, entry: Entry) -> bool:
        """Delivers the entry's outcome to the call. Returns whether this wakes the caller."""
        if not self.mode.may_deliver(call, entry):
            return True
        ledger = self.ledger
        notes = call.extra_notes if call.task else entry.notes
        if not call.task:
            if "patch" in notes:
                self.watching.restore(call, entry, self.history)
            if "changed" in notes:
                self.changes.on_replayed(call, notes, ledger.delivered)
            if ledger.ending is not None and ("patch" in notes or "changed" in notes):
                return True
            self.replayed_count += entry.number <= ledger.recorded_until
        if entry.order > ledger.delivered and not (call.outer and self.cancellations.is_inside_unwinding(call)):
            ledger.delivered = entry.order
        if call.work is None:
            self.waits.on_delivered(call, entry)
        if (unreported := notes.get("unreported")) and not call.may_be_reported:
            self._costs.expect_report(call.outer, unreported)
        ledger.sequence += 1
        outcome = Outcome(
            call, ledger.sequence, entry.order, entry.result, entry.error, entry.child_id, has_links=entry.has_links
        )
        if entry.error is not None:
            ledger.outcomes.append(outcome)
            self._complete_error(outcome, entry)
        self.follows_error = entry.error is not None
        self.pace.is_woken = self.pace.has_expired = self.state.has_done_io = False
        return self._complete(call, outcome)

    def _complete_error(self, outcome: Outcome, entry: Entry) -> None:
        """Adds the details of a large error to the outcome, and prepares a warning if parts of the error were not stored."""
        call = outcome.call
        lost = entry.notes.get("lost")
        if "error_key" in entry.notes and call.raised is None:
            outcome.result = self.history.details.get(entry.notes["error_key"])
            lost = lost or (CUT if outcome.result is None else None)
        if lost:
            # A missing attribute is noticed when the function reads it. Nothing shows whether it reads a text that was cut.
            is_cut_now = CUT in lost and call.raised is None
            message = (
                f"a replay gets the error of {call.title} without {lost}. If the function depends on that, catch the error "
                "inside the step and return the values that it needs."
            )
            self._lossy_errors.append((self.warnings.loss if is_cut_now else self.warnings.caution, message))

    def _deliver_unordered(self, call: DurableCall, entry: Entry) -> None:
        self._holds -= 1
        if call.stage is not Stage.OVER and self.ledger.ending is None:
            self.deliver(call, entry)
        self.wake()

    def deliver_unrecorded(self, call: DurableCall, error: BaseException) -> None:
        """Raises an error in the caller without recording it. Used for errors that cannot be stored or must not be replayed."""
        if isinstance(error, LeaseLost):
            self.end(error)
        elif call.stage is not Stage.OVER:
            self._complete(call, Outcome(call, self.ledger.sequence, 0, exception=error))
            self.wake()

    def _complete(self, call: DurableCall, outcome: Outcome) -> bool:
        waiter = call.waiter
        assert waiter is not None
        self.retire(call)
        waiter.outcomes[call] = outcome
        waiter.left -= 1
        if waiter.left == 0 and not waiter.future.done():
            turn = Turn(self.state.branches, self.loop) if self.state.branches.spawned else None
            waiter.future.set_result(None)
            if turn is not None:
                turn.close()
        return waiter.left == 0

    def retire(self, call: DurableCall) -> None:
        call.stage = Stage.OVER
        call.values = ()
        self.ledger.moved_at = self.loop.time()
        self.pace.activity += 1
        self.ledger.pending.pop(call, None)
        # Skip these removals for a step that has started, because it has already left all three queues.
        if call.task is None or call.work is None:
            self._startable.pop(call, None)
            self.delivery.discard(call)
            self.waits.discard(call)
        if call.kind == "effect":
            self.doubts.on_ended(call)
        if call.outer is not None:
            call.outer.inner.discard(call)

    @contextlib.contextmanager
    def holding_outcomes(self) -> Iterator[None]:
        """Holds back further outcomes while the SDK does I/O to deliver the current one."""
        self._holds += 1
        try:
            yield
        finally:
            self._holds -= 1
            self.wake()

    def write_first(self, wire: dict[str, object], result: bytes | None = None) -> None:
        """Writes a record that must be durable before any new work starts."""
        self._barriers += 1
        self.journal.write(wire, result).add_done_callback(self._on_written_first)

    def do_first(self, recording: Coroutine[Any, Any, None]) -> None:
        """Starts no new work until this coroutine has written its records."""
        self._barriers += 1
        self.execution.spawn(recording).add_done_callback(self._on_written_first)

    def write_before_outcomes(self, wire: dict[str, object]) -> None:
        """Writes a record that must be durable before the next outcome is delivered."""

        def on_written(done: asyncio.Future[None]) -> None:
            self._holds -= 1
            if (error := done.exception()) is not None:
                self.end(error)
            self.wake()

        self._holds += 1
        self.journal.write(wire).add_done_callback(on_written)

    def _on_written_first(self, done: asyncio.Future[None]) -> None:
        self._barriers -= 1
        if isinstance(error := done.exception(), Exception):
            self._on_journal_error(error)
        self.wake()

    # ---- the next step --------------------------------------------------------------------------

    def _advance(self) -> float | None:
        """Delivers the next outcome, starts new work or suspends the task.

        Returns 0 if the task function was woken, the seconds until this should be called again, or None if no timer is needed.
        """
        if self.cancellations.after_error and self.ledger.life is Life.ACTIVE and not self.cancellations.unwinding:
            self.cancellations.confirm()
        pause_s = self._advance_function()
        is_idle = pause_s is None and not self._holds and not self.journal.is_busy and self.ledger.ending is None
        return self.mode.on_idle() if is_idle else pause_s

    def _advance_function(self) -> float | None:
        now = self.loop.time()
        if self._holds:
            return None
        if self.cancellations.unwinding:
            unstarted = (*self.delivery.unmatched, *self._startable)
            for call in list(filter(self.cancellations.is_inside_unwinding, unstarted)):
                self._start(call)
            if any(step.inner for step in self.cancellations.unwinding):
                return self.waits.suspend_if_idle(now)
            if now < self.ledger.moved_at + UNWINDING_S:
                return self.ledger.moved_at + UNWINDING_S - now
        if (hold_s := self.delivery.advance(now)) is not None or self.ledger.ending is not None:
            return hold_s
        self.ledger.matcher.is_last_chance = True
        has_matched = bool(self.ledger.matcher.unclaimed) and self.match_loosely(
            list(self.delivery.unmatched), lambda entry: True
        )
        self.ledger.matcher.is_last_chance = False
        if has_matched:
            return 0
        if self.state.is_cancel_pending and (self.ledger.pending or not self.is_replaying):
            return self._cancel_function(now)
        if self._barriers:
            return None
        if self.delivery.unmatched or self._startable:
            new = sorted((*self.delivery.unmatched, *self._startable), key=_SEQUENCE)
            if self.ledger.phase is Phase.REPLAYING:
                for call in new:
                    self.ledger.matcher.note_superseded(call)
            self.catch_up(new[0])
            for call in new:
                self._start(call)
            self.ledger.moved_at = now
        return None if self.ledger.ending is not None else self.waits.suspend_if_idle(now)

    def _cancel_function(self, now: float) -> float:
        """Delivers the task's cancellation, or returns the seconds for which it may still wait for running effects."""
        if self.finishing is None or not (wait_s := self.finishing.wait_s(now)):
            self.state.deliver_cancel()
            return 0
        for call in sorted((*self.delivery.unmatched, *self._startable), key=_SEQUENCE):
            if self.finishing.needs(call) and not self._barriers:
                self._start(call)
        return wait_s

    # ---- new work -------------------------------------------------------------------------------

    def catch_up(self, first: DurableCall | None = None) -> None:
        """Finishes the replay, unless the function can still reach its other records. `first` is the new call that is about to
        start, or None if the function waits.
        """
        if self.ledger.phase is Phase.REPLAYING and self.checkpoints.saved is None and (left := self.ledger.matcher.unreached()):
            if all(map(self.ledger.matcher.is_ahead_of_resumption, left)):
                return
            queued = queueing(self.state.branches)
            if first is not None and (queued.is_shared or left[0].notes.get("branch") in queued.paths):
                return  # The recorded calls follow when their branches get the semaphore.
        self.finish_replay(first)

    def finish_replay(self, first: DurableCall | None = None) -> None:
        if self.ledger.phase is Phase.REPLAYING:
            self.ledger.go_live()
            if not self.state.is_interrupted and (first is None or first.branch != THREAD):
                self.check_reached(first, with_threads=False)
        self.state.note_caught_up()

    def check_reached(self, first: DurableCall | None, *, with_threads: bool) -> None:
        if self.mode.reports_unreached:
            self.divergence.check_reached(first, with_threads=with_threads)

    def create(self, call: DurableCall) -> None:
        doubt = self.ledger.matcher.create(call)
        self.delivery.discard(call)
        if doubt:
            self.warnings.doubt("step_changed", doubt)
        if "ambiguous" in call.extra_notes:
            self.divergence.check_new_twin(call)

    def _start(self, call: DurableCall) -> None:
        self._startable.pop(call, None)
        self.mode.start(call)

    def prepare(self, call: DurableCall) -> bool:
        """Gives a call its id and the doubts about its effects, and marks it as started. Returns False if it must not run."""
        if call.id is None:
            self.create(call)
            if call.kind == "effect":
                self.doubts.on_created(call)
            elif call.kind == "child" and (self.doubts.hidden.repeated_by(call) or call.may_repeat_effect):
                # The child then needs a decision before it repeats an effect of an earlier child.
                call.request = {**call.request, "may_repeat": True}
        if self.ledger.ending is not None or call.stage is Stage.OVER:
            return False
        if call.kind == "effect" and (doubt := self.doubts.of(call)) is not None:
            call.doubt = call.extra_notes["doubt"] = doubt
        elif call.kind == "child" and (in_doubt := self.doubts.for_child()):
            call.request = {**call.request, "effects_in_doubt": in_doubt}
        call.start()
        return True

    def run(self, call: DurableCall) -> None:
        """Does the work of a prepared call for real. Only the mode may call this."""
        if call.work is None:
            self.waits.start(call)
        else:
            self.execution.start(call)

    def on_step_ended(self, call: DurableCall) -> None:
        self.ledger.running.pop(call, None)
        self.ledger.moved_at = self.loop.time()
        if self.ledger.life is not Life.ACTIVE:
            self.interrupt_callers()
        if self.ledger.pending or not call.is_delivered_at_once:
            self.wake()

    # ---- the end of the attempt -----------------------------------------------------------------

    def suspend(self, conditions: dict[str, Any]) -> None:
        self.end(self.waits.suspension(conditions))

    def refuse(self, code: str, message: str) -> None:
        if not self.mode.takes_refusal(code, message):
            self.end(TaskFailed(code, message, retryable=False))

    def end(self, cause: BaseException) -> None:
        """Stops the attempt with this cause. Running steps are allowed to finish and are recorded first, unless the attempt is
        lost.
        """
        if self.ledger.ending is None:
            self.ledger.stop(cause)
            for branch in self.state.branches.live:
                branch.interrupt_gather(self.ledger.interruption())
            self.interrupt_callers()

    def check_not_ending(self) -> None:
        """Raises the exception that stops the attempt again, if the task function has caught it and carried on.

        Such a function is missing the results of its interrupted calls, so it must not save a checkpoint or add child tasks.
        Cleanup code that runs while the exception is still propagating is allowed to do both.
        """
        error = sys.exc_info()[1]
        if self.ledger.ending is not None and (error is None or isinstance(error, Exception)):
            raise self.ledger.interruption()

    def interrupt_callers(self) -> None:
        """Interrupts the code that is waiting for steps or other durable calls, because the attempt is stopping.

        Top-level calls are interrupted only after the running steps have finished, because those steps may use connections that
        the task function would close.
        """
        if not self.ledger.running and not self.ledger.pending:
            return
        for call in list(self.ledger.running):
            # A block that has begun waits for the task function, and any other step waits unless its function is running.
            is_only_waiting = call.work is not None and call.work.is_block == (call.activity is Activity.EXECUTING)
            if is_only_waiting and call.task is not None and not call.inner:
                self.execution.stop_waiting(call)
        waits_for_steps = bool(self.ledger.running) and not isinstance(self.ledger.ending, LeaseLost)
        for call in list(self.ledger.pending):
            if waits_for_steps and (call in self.ledger.running or call.outer is None):
                continue
            self.retire(call)
            if not call.is_time_limit:
                call.cut_off_outer_steps()
            if call.waiter is not None and not call.waiter.future.done():
                call.waiter.future.set_exception(self.ledger.interruption())

    def cancel_waits(self) -> None:
        """Raises Cancelled in the pending calls that would otherwise suspend a task that is being cancelled."""
        for call in [
            one for one in self.ledger.pending if one.work is None or one.stage is Stage.NEW or one.activity is Activity.HELD_BACK
        ]:
            if not call.is_time_limit:
                self.deliver_unrecorded(call, Cancelled(f"task {self.state.key[0]} was cancelled"))
                if call.activity is Activity.HELD_BACK:
                    self.execution.stop_waiting(call)

"""Handles durable calls that the task function cancels, such as the slower of two steps that race each other.

The cancellation is noted in the call's journal entry before any new work starts. It never replaces a recorded result, because
that result may have been paid for.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from typing import Protocol

from taskquorum.agent.exceptions import Suspended
from taskquorum.agent.replay.call import Activity, DurableCall, Outcome, Stage, Waiter
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.host import Function
from taskquorum.agent.replay.input_changes import InputChanges
from taskquorum.agent.replay.ledger import Ledger, Life
from taskquorum.agent.replay.pace import Pace
from taskquorum.agent.replay.records import Notes
from taskquorum.agent.replay.warnings import WarningSink
from taskquorum.agent.runtime.callers import EngineFuture


class _Engine(Protocol):
    """The methods of `Replay` that this part may call."""

    follows_error: bool

    def create(self, call: DurableCall) -> None: ...
    def match_loosely(
        self, calls: Iterable[DurableCall], allowed: Callable[[Entry], bool], *, only_one: bool = False
    ) -> bool: ...
    def retire(self, call: DurableCall) -> None: ...
    def timing(self, call: DurableCall) -> Notes: ...
    def write_first(self, wire: dict[str, object], result: bytes | None = None) -> None: ...


class Cancellations:
    """Tracks the cancelled calls of one run of a task function."""

    def __init__(
        self, ledger: Ledger, state: Function, warnings: WarningSink, engine: _Engine, pace: Pace, changes: InputChanges
    ) -> None:
        self._ledger = ledger
        self._state = state
        self._engine = engine
        self._pace = pace
        self._changes = changes
        self._warnings = warnings
        self.unwinding: dict[DurableCall, None] = {}
        """The cancelled steps whose functions are still cleaning up."""
        self.after_error: list[dict[str, object]] = []
        """The records that would cancel children because of an error, and that wait for `confirm`."""

    def confirm(self) -> None:
        """Cancels the child tasks that the function stopped awaiting when an error was raised.

        Call this once the function has handled the error and continues.

        If the error fails the attempt instead, as in a `TaskGroup`, they keep running and the next attempt gets their results.
        """
        while self.after_error:
            self._engine.write_first(self.after_error.pop(0))

    def is_ignored(self, waiter: Waiter) -> bool:
        """Returns whether a replay must ignore a cancellation, because the original attempt did not cancel the call."""
        ledger = self._ledger
        if ledger.life is not Life.ACTIVE or self._state.is_interrupted or not waiter.left:
            return False
        entries = [
            ledger.history.entries.get(call.id) if call.id else None for call in waiter.calls if call.stage is not Stage.OVER
        ]
        if not all(entry and entry.has_outcome and entry.cancelled_after is None for entry in entries):
            return False
        call = waiter.calls[0]
        if entries[0] is not None and "absorbed" in entries[0].notes and not call.extra_notes.get("absorbed"):
            call.extra_notes["absorbed"] = True  # The step's function caught this cancellation in the recorded attempt.
            return True
        # Ignore a timeout that the replay itself has caused. The result arrived in time in the original attempt, and is late now
        # only because the replay is delaying it to keep the recorded order.
        return ledger.is_holding and self._pace.is_woken and call.task is None

    async def cancel(self, waiter: Waiter) -> bool:
        """Stops the waiter's calls and records them as cancelled. Returns False if a step's function caught the cancellation."""
        ledger = self._ledger
        is_recorded = ledger.life is Life.ACTIVE and not self._state.is_interrupted
        calls = [call for call in waiter.calls if call.stage is not Stage.OVER] or waiter.calls[-1:]
        after = ledger.delivered
        timing = self._engine.timing(calls[0])
        if is_recorded and (unmatched := [call for call in calls if call.id is None]):
            self._engine.match_loosely(unmatched, lambda entry: True)
        for call in calls:
            if call.task is not None and not call.task.done() and not isinstance(ledger.ending, Suspended):
                if call.activity is not Activity.EXECUTING:
                    call.task.cancel()
                elif await self._unwind(call):
                    return False
            entry = ledger.history.entries.get(call.id) if call.id else None
            if is_recorded and call.task is None and entry is not None and "changed" in entry.notes:
                self._changes.on_replayed(call, entry.notes, after)
            self._engine.retire(call)
            if is_recorded and ledger.life is Life.ACTIVE:
                self._mark_cancelled(call, after, timing)
        self._pace.wake()
        return True

    async def _unwind(self, call: DurableCall) -> bool:
        """Waits until a cancelled step has cleaned up. Returns whether it caught the cancellation and produced an outcome."""
        ledger = self._ledger
        task = call.task  # The call forgets its task if the attempt ends meanwhile.
        assert task is not None
        call.is_unwinding = True
        self.unwinding[call] = None
        ledger.moved_at = ledger.loop.time()
        try:
            while not task.done():
                task.cancel()
                ended: asyncio.Future[None] = EngineFuture(loop=ledger.loop)
                task.add_done_callback(lambda _, ended=ended: ended.done() or ended.set_result(None))  # type: ignore[misc]
                with contextlib.suppress(asyncio.CancelledError):
                    await ended
        finally:
            self.unwinding.pop(call, None)
            self._pace.wake()
        return bool(call.extra_notes.get("absorbed")) and ledger.ending is None

    def is_inside_unwinding(self, call: DurableCall) -> bool:
        return bool(self.unwinding) and any(call.is_inside(step) for step in self.unwinding)

    def _mark_cancelled(self, call: DurableCall, after: int, timing: Notes) -> None:
        ledger = self._ledger
        timing = timing.copy()
        if has_timed_out := timing.pop("after_timeout", False):
            timing["timed_out"] = call.extra_notes["timed_out"] = True
        if call.kind == "sleep" and (call.is_time_limit or not (timing["woken"] or has_timed_out)):
            # The cancellation need not be recorded, because a replay cancels the sleep at the same point, before it can finish.
            return
        if call.id is None:
            self._engine.create(call)
        ledger.outcomes.append(Outcome(call, ledger.next_sequence(), after, is_cancellation=True))
        entry = ledger.history.entries.get(call.id) if call.id else None
        if call.kind == "question" and entry in ledger.late:
            self._warnings.warn("answer_too_late", f"{call.title} was answered after its time limit, so the answer was not used.")
        if entry is None or entry.cancelled_after is None:
            call.extra_notes["at_ms"] = max(timing["at_ms"], call.extra_notes.get("at_ms", 0))
            call.extra_notes["woken"] = timing["woken"] or call.extra_notes.get("woken", False)
            wire = ledger.record_of(call, "cancel") | {"cancelled_after": after}
            if entry is not None and not entry.is_legacy and entry.has_outcome:
                wire["notes"] = {**entry.notes, **timing} if timing["woken"] or has_timed_out else entry.notes
            if cost := call.cost_before_start():
                wire["cost"] = cost
            wire |= {"cancel_child": True} if call.cancels_child else {}
            if call.cancels_child and entry is not None and self._engine.follows_error:
                self.after_error.append(wire)
            else:
                self._engine.write_first(wire)

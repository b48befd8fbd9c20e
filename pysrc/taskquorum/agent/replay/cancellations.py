"""Handles durable calls that the task function cancels, such as the slower of two steps that race each other.

The cancellation is noted in the call's journal entry before any new work starts. It never replaces a recorded result, because
that result may have been paid for.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

from taskquorum.agent.exceptions import Suspended
from taskquorum.agent.replay.call import DurableCall, Outcome, Waiter
from taskquorum.agent.replay.records import Notes
from taskquorum.agent.runtime.callers import EngineFuture

if TYPE_CHECKING:
    from taskquorum.agent.replay.engine import Replay


class Cancellations:
    """Tracks the cancelled calls of one run of a task function."""

    def __init__(self, replay: Replay) -> None:
        self._replay = replay
        self.unwinding: dict[DurableCall, None] = {}
        """The cancelled steps whose functions are still cleaning up."""

    def is_ignored(self, waiter: Waiter) -> bool:
        """Returns whether a replay must ignore a cancellation, because the original attempt did not cancel the call."""
        replay = self._replay
        if replay.ending is not None or replay.is_closed or replay.state.is_interrupted or not waiter.left:
            return False
        entries = [replay.history.entries.get(call.id) if call.id else None for call in waiter.calls if not call.is_over]
        if not all(entry and entry.has_outcome and entry.cancelled_after is None for entry in entries):
            return False
        call = waiter.calls[0]
        if entries[0] is not None and "absorbed" in entries[0].notes and not call.extra_notes.get("absorbed"):
            call.extra_notes["absorbed"] = True  # The step's function caught this cancellation in the recorded attempt.
            return True
        # Ignore a timeout that the replay itself has caused. The result arrived in time in the original attempt, and is late now
        # only because the replay is delaying it to keep the recorded order.
        return replay.delivery.is_holding and replay.pace.is_woken and call.task is None

    async def cancel(self, waiter: Waiter) -> bool:
        """Stops the waiter's calls and records them as cancelled. Returns False if a step's function caught the cancellation."""
        replay = self._replay
        is_recorded = replay.ending is None and not replay.is_closed and not replay.state.is_interrupted
        calls = [call for call in waiter.calls if not call.is_over] or waiter.calls[-1:]
        after, timing = replay.delivered, replay.timing(calls[0])
        if is_recorded and (unmatched := [call for call in calls if call.id is None]):
            replay.match_loosely(unmatched, lambda entry: True)
        for call in calls:
            if call.task is not None and not call.task.done() and not isinstance(replay.ending, Suspended):
                if not call.is_executing:
                    call.task.cancel()
                elif await self._unwind(call):
                    return False
            entry = replay.history.entries.get(call.id) if call.id else None
            if is_recorded and call.task is None and entry is not None and "changed" in entry.notes:
                replay.changes.on_replayed(call, entry.notes, after)
            replay.retire(call)
            if is_recorded and replay.ending is None and not replay.is_closed:
                self._mark_cancelled(call, after, timing)
        replay.wake()
        return True

    async def _unwind(self, call: DurableCall) -> bool:
        """Waits until a cancelled step has cleaned up. Returns whether it caught the cancellation and produced an outcome."""
        replay = self._replay
        assert call.task is not None
        call.is_unwinding, self.unwinding[call], replay.moved_at = True, None, replay.loop.time()
        try:
            while not call.task.done():
                call.task.cancel()
                ended: asyncio.Future[None] = EngineFuture(loop=replay.loop)
                call.task.add_done_callback(lambda _, ended=ended: ended.done() or ended.set_result(None))  # type: ignore[misc]
                with contextlib.suppress(asyncio.CancelledError):
                    await ended
        finally:
            self.unwinding.pop(call, None)
            replay.wake()
        return bool(call.extra_notes.get("absorbed")) and replay.ending is None

    def is_inside_unwinding(self, call: DurableCall) -> bool:
        return bool(self.unwinding) and any(call.is_inside(step) for step in self.unwinding)

    def _mark_cancelled(self, call: DurableCall, after: int, timing: Notes) -> None:
        replay = self._replay
        if call.kind == "sleep" and (call.is_time_limit or not timing["woken"]):
            # The cancellation need not be recorded, because a replay cancels the sleep at the same point, before it can finish.
            return
        if call.id is None:
            replay.create(call)
        replay.outcomes.append(Outcome(call, replay.next_sequence(), after, is_cancellation=True))
        entry = replay.history.entries.get(call.id) if call.id else None
        if call.kind == "question" and entry in replay.waits.late:
            replay.state.warn("answer_too_late", f"{call.title} was answered after its time limit, so the answer was not used.")
        if entry is None or entry.cancelled_after is None:
            call.extra_notes["at_ms"] = max(timing["at_ms"], call.extra_notes.get("at_ms", 0))
            call.extra_notes["woken"] = timing["woken"] or call.extra_notes.get("woken", False)
            wire = replay.execution.record_of(call, "cancel") | {"cancelled_after": after}
            if entry is not None and not entry.is_legacy and entry.has_outcome:
                wire["notes"] = {**entry.notes, **timing} if timing["woken"] else entry.notes
            replay.write_first(wire | ({"cancel_child": True} if call.cancels_child else {}))

    def reopen(self, call: DurableCall) -> None:
        """Removes the cancellation mark from a call that an earlier attempt cancelled but this attempt did not."""
        assert call.id is not None
        if self._replay.matcher.unreached() and not self._replay.state.is_cancel_pending:
            reason = f"an earlier attempt cancelled {call.title}, but the replay did not"
            self._replay.state.doubt(
                "replay_diverged", f"{reason}. Base decisions only on the task's data and on the results of steps."
            )
        if self._replay.ending is not None:
            return
        self._replay.write_first({**call.id.to_wire(), "status": "reopen"})

"""Delivers the outcomes of steps and waits to the task function one at a time, in journal order.

The first attempt and every replay use the same order, so a race between steps always has the same winner. The queue also lists
when earlier attempts made or cancelled each call. A replay delays later outcomes until the function has made or cancelled the
same call again.
"""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Callable, Iterable
from enum import IntEnum
from itertools import count
from typing import Final, Protocol

from taskquorum.agent.replay.call import DurableCall, Preview, Stage
from taskquorum.agent.replay.history import Entry, Group
from taskquorum.agent.replay.host import Function
from taskquorum.agent.replay.ledger import Ledger
from taskquorum.agent.replay.pace import Pace
from taskquorum.agent.replay.semaphores import queueing
from taskquorum.agent.replay.waits import Waits
from taskquorum.agent.replay.warnings import WarningSink
from taskquorum.agent.step_inputs.digests import BRANCH

CALL_SLACK_S: Final = 10.0
"""Seconds that a replay waits for the function to repeat a recorded call, in addition to the time that it originally took."""
CANCEL_SLACK_S: Final = 1.0
"""Seconds that a replay waits for a timeout to cancel a call again, in addition to the time that it originally took."""


class Event(IntEnum):
    """The kinds of events in the replay's queue. Events at the same journal position are processed in this order."""

    OUTCOME = 0
    PREVIEW = 1
    CANCEL = 2
    CALL = 3


class _Engine(Protocol):
    """The methods of `Replay` that this part may call."""

    def deliver(self, call: DurableCall, entry: Entry) -> bool: ...
    def is_deliverable(self, call: DurableCall, entry: Entry) -> bool: ...
    def match_loosely(
        self, calls: Iterable[DurableCall], allowed: Callable[[Entry], bool], *, only_one: bool = False
    ) -> bool: ...
    def write_first(self, wire: dict[str, object], result: bytes | None = None) -> None: ...


class Delivery:
    """The delivery queue of one run of a task function, and the calls that have not been matched with a record yet."""

    def __init__(self, ledger: Ledger, state: Function, warnings: WarningSink, engine: _Engine, pace: Pace, waits: Waits) -> None:
        self.unmatched: dict[DurableCall, None] = {}
        self._ledger = ledger
        self._state = state
        self._engine = engine
        self._pace = pace
        self._waits = waits
        self._warnings = warnings
        self.queue: list[tuple[int, Event, int, int, Entry]] = []
        self._unmatched_by_group: defaultdict[Group, dict[DurableCall, None]] = defaultdict(dict)
        self._skipped: set[Entry] = set()
        self._overdue: set[Entry] = set()
        self._queued: set[Entry] = set()
        self._expired_for: set[tuple[int, str]] = set()
        self._serial = count()
        self._previews: dict[int, Callable[[], None]] = {}

    def release(self) -> None:
        self.queue = []
        self._skipped = set()
        self._overdue = set()
        self._queued = set()
        self._previews = {}

    def has_skipped(self, entry: Entry) -> bool:
        """Returns whether later outcomes were delivered before the function made this record's call."""
        return entry in self._skipped

    def expect(self, entry: Entry) -> None:
        """Queues the call and the cancellation that an earlier attempt recorded for the entry."""
        if entry.cancelled_after is not None:
            self._push(entry.cancelled_after, Event.CANCEL, entry)
        if not entry.is_legacy and self._ledger.history.is_ordered(entry):
            self._push(entry.called_after, Event.CALL, entry)

    def offer(self, entry: Entry) -> None:
        """Queues a recorded outcome for delivery to the call that it was matched with."""
        self._push(entry.order, Event.OUTCOME, entry)

    def preview(self, entry: Entry, previews: Iterable[Preview], *, in_order: bool) -> None:
        """Queues actions that run before the entry's outcome or cancellation. For an entry without an order, they run at once."""
        last = entry.order - 1 if entry.cancelled_after is None else entry.cancelled_after
        for position, action in previews:
            if in_order:
                self._previews[serial := next(self._serial)] = action
                heapq.heappush(self.queue, (min(position, last), Event.PREVIEW, entry.number, serial, entry))
            else:
                action()

    def _push(self, order: int, event: Event, entry: Entry) -> None:
        heapq.heappush(self.queue, (order, event, entry.number, next(self._serial), entry))

    def add_unmatched(self, call: DurableCall) -> None:
        if self._skipped and self._engine.match_loosely([call], self._skipped.__contains__):
            return
        self.unmatched[call] = self._unmatched_by_group[call.group][call] = None

    def on_claimed(self, call: DurableCall, entry: Entry) -> None:
        self.discard(call)
        if entry in self._skipped and entry.cancelled_after is not None:
            self._push(entry.cancelled_after, Event.CANCEL, entry)
        if entry in self._queued and 0 < entry.order < self._ledger.delivered:
            self._warnings.warn(
                "order_changed",
                "a semaphore has held back a recorded call, so the replay gets its outcome later than the first attempt did. If "
                "the order matters, acquire the semaphore inside the step, or use a quota.",
            )
        if entry in self._overdue:
            reason = "was called much later than in the recorded attempt, so outcomes may have arrived in a different order"
            self._warnings.doubt("replay_diverged", f"{call.title} {reason}. Move the I/O that precedes it into a step.")

    def discard(self, call: DurableCall) -> None:
        if call in self.unmatched:
            del self.unmatched[call], self._unmatched_by_group[call.group][call]

    def advance(self, now: float) -> float | None:
        """Processes queued events until the function has to react or wait.

        Returns 0 if the function has something to react to, the number of seconds for which outcomes are held back, or None if
        the queue is empty.
        """
        ledger = self._ledger
        self._ledger.is_holding = False
        while self.queue and ledger.ending is None:
            order, event, _, serial, entry = self.queue[0]
            if event is Event.PREVIEW:
                heapq.heappop(self.queue)
                self._previews.pop(serial)()
                return 0
            call = ledger.matcher.claims.get(entry.id)
            if call is None:
                if (hold_s := self._await_call(entry, now)) is not None:
                    return hold_s
            elif call.stage is not Stage.OVER and event is Event.CANCEL and entry.cancelled_after == order:
                if (hold_s := self._await_cancel(call, entry, now)) is not None:
                    return hold_s
            elif (
                call.stage is not Stage.OVER
                and event is Event.OUTCOME
                and entry.order == order
                and self._engine.is_deliverable(call, entry)
            ):
                if entry.arrived_cluster_us and self._waits.is_late(entry):
                    waiting = {one for _, kind, _, _, one in self.queue if kind is Event.OUTCOME and one.arrived_cluster_us}
                    self._waits.put_timers_first(waiting)
                    return float("inf")
                heapq.heappop(self.queue)
                if self._engine.deliver(call, entry):
                    return 0
                continue
            heapq.heappop(self.queue)
        return None

    def _await_call(self, entry: Entry, now: float) -> float | None:
        """Handles a recorded call that the replaying function has not made yet.

        Returns None to skip the record, 0 if a waiting call was matched with it, or the number of seconds to wait for the call.
        """
        ledger = self._ledger
        if entry in self._skipped or ledger.history.entries.get(entry.id) is not entry:
            return None
        if entry.id == ledger.cancel_before and ledger.pending and not self._state.is_cancelled:
            self._state.deliver_cancel()
            return 0
        calls = self._unmatched_by_group.get(entry.group, {})
        is_expected = ledger.matcher.is_expected(entry)
        branch = entry.notes.get("branch", "")
        # Keep the record for the coroutine that originally made the call, as long as that coroutine may still make it again.
        is_reserved = bool(calls) and is_expected and self._pace.has_branch(branch)
        first_choice = (
            (one for one in calls if one.branch == branch or one.inputs.get(BRANCH) == entry.origin) if is_reserved else calls
        )
        if self._engine.match_loosely(first_choice, lambda one: one is entry, only_one=True):
            return 0
        if is_expected and self._repeat_expiry(entry, "after_timeout"):
            return 0
        if is_expected and (hold_s := self._hold_s(entry, now, CALL_SLACK_S)) is not None:
            return hold_s
        if is_expected and (queued := queueing(self._state.branches)).paths:
            if queued.is_shared and not queued.holds_one:
                self._ledger.is_holding = True
                return CANCEL_SLACK_S
            self._queued.add(entry)  # To wait for this call could be a deadlock.
        if is_reserved and self._engine.match_loosely(calls, lambda one: one is entry, only_one=True):
            return 0
        self._skipped.add(entry)
        return None

    def _await_cancel(self, call: DurableCall, entry: Entry, now: float) -> float | None:
        """Returns the seconds to wait for the function to cancel a call that an earlier attempt cancelled at this point.

        If the function does not cancel it in time, the recorded cancellation is removed and None is returned.
        """
        if self._repeat_expiry(entry, "timed_out"):
            return 0
        if (hold_s := self._hold_s(entry, now, CANCEL_SLACK_S)) is not None:
            return hold_s
        self._reopen(call)
        return None

    def _repeat_expiry(self, entry: Entry, note: str) -> bool:
        """Replays an asyncio timeout that expired in an earlier attempt, by firing it now. Returns whether it fired.

        It fires only if `entry` has the note named `note`, which the earlier attempt wrote when the timeout expired.
        """
        if note not in entry.notes or (entry.number, note) in self._expired_for or (timeout := self._pace.only_timeout()) is None:
            return False
        self._expired_for.add((entry.number, note))
        self._pace.expire_timeout(timeout)
        return True

    def _hold_s(self, entry: Entry, now: float, slack_s: float) -> float | None:
        ledger = self._ledger
        outer = None if entry.parent is None else ledger.matcher.claims.get(entry.parent)
        if not ledger.pending or (outer is not None and outer in ledger.running and not outer.inner):
            # Wait without a timeout. Either the function is not waiting for any outcome yet, or the enclosing step is still
            # running and has not reached this call.
            return float("inf")
        if "woken" not in entry.notes and not self._pace.may_move_by_itself():
            return None
        left_s: float = ledger.moved_at + entry.notes.get("at_ms", 0) / 1000 + slack_s - now
        if left_s <= 0:
            self._pace.ignore_background_branches()
            self._overdue.add(entry)
            return None
        self._ledger.is_holding = True
        return left_s

    def _reopen(self, call: DurableCall) -> None:
        """Removes the cancellation mark from a call that an earlier attempt cancelled but this attempt did not."""
        assert call.id is not None
        if self._ledger.matcher.unreached() and not self._state.is_cancel_pending:
            reason = f"an earlier attempt cancelled {call.title}, but the replay did not"
            self._warnings.doubt(
                "replay_diverged", f"{reason}. Base decisions only on the task's data and on the results of steps."
            )
        if self._ledger.ending is not None:
            return
        self._engine.write_first({**call.id.to_wire(), "status": "reopen"})

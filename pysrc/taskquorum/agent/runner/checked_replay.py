"""The mode of the replay engine that starts no new work, and stops at the first difference from the journal."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from taskquorum.agent.attempt.state import AttemptState
from taskquorum.agent.exceptions import Suspended
from taskquorum.agent.replay.call import THREAD, DurableCall, title_of
from taskquorum.agent.replay.engine import Replay
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.matching import Match
from taskquorum.agent.replay.modes import Mode
from taskquorum.agent.replay.warnings import CAUTIONS, WarningSink

THREADS_WAIT_S: Final = 2.0
"""Seconds for which a replay waits for the function's own threads to repeat their recorded calls."""
NOTES_MAX: Final = 10


class Found(NamedTuple):
    """A difference between the function and its journal."""

    code: str
    message: str
    entry: Entry | None = None
    line: str | None = None
    """The file and line of the call that differs."""


def title(entry: Entry) -> str:
    return title_of(entry.kind, entry.id.name, entry.id.key)


class CheckedReplay(Mode):
    """Matches calls with records exactly as an agent does. A call that an agent would start is held instead."""

    is_local = True
    notes_lines = True
    reports_unreached = False
    """`first_difference` checks that instead, when all calls that the function can reach have been made."""

    def __init__(self, state: AttemptState, now_us: int) -> None:
        """Cluster time stands still at `now_us`, so that no sleep or `ctx.timeout` expires at a breakpoint."""
        self.engine = Replay(state, state.hold, state.costs, state.checkpoints, self)
        self.engine.journal.stop_clock(now_us)
        self.found: Found | None = None
        self.held: list[DurableCall] = []
        """The calls that an agent would start now."""
        self.notes: list[str] = []
        self.is_setup_missing = False
        """True if the function has stopped at a call whose record `forget_steps` may have deleted."""
        self.cautions: list[Found] = []
        self._claiming: tuple[Entry | None, str | None] = (None, None)
        state.replay = self.engine
        state.in_memory_s = 0

    def warning_sink(self) -> WarningSink:
        return self

    def note(self, message: str) -> None:
        if len(self.notes) < NOTES_MAX and message not in self.notes:
            self.notes.append(message)

    def doubt(self, code: str, message: str) -> None:
        if not self.takes_refusal(code, message):
            self.note(message)
            if code in CAUTIONS:
                self.cautions.append(Found(code, message, *self._claiming))

    warn = caution = loss = doubt

    def takes_refusal(self, code: str, message: str) -> bool:
        is_difference = code in ("step_changed", "replay_diverged")
        if is_difference:
            self._stop(Found(code, message, *self._claiming))
        return is_difference

    def _stop(self, found: Found | None) -> None:
        if self.engine.ledger.ending is None:
            self.found = found
            self.engine.end(Suspended({"await": {}}))

    def on_claim(self, call: DurableCall, match: Match) -> None:
        if self.engine.delivery.has_skipped(match.entry) and not match.doubt:
            self.note(f"{call.title} is now called later than in the recorded run. An agent would still reuse its record.")
        self._claiming = match.entry, call.line

    def on_claimed(self) -> None:
        self._claiming = None, None

    def start(self, call: DurableCall) -> None:
        self.engine.delivery.discard(call)
        self.held.append(call)
        call.start()
        if call.id is not None and call.id in self.engine.ledger.matcher.enclosing:
            inside = [one for one in self.engine.ledger.matcher.unclaimed.values() if call.id in self._around(one)]
            for entry in inside:
                del self.engine.ledger.matcher.unclaimed[entry.id]
            self.note(f"{len(inside)} records inside {call.title} were not checked, because that would run its function.")

    def _around(self, entry: Entry) -> Iterator[object]:
        for _ in self.engine.history.entries:  # A limit, in case the parents in an edited file form a cycle.
            if entry.parent is None or entry.parent not in self.engine.history.entries:
                return
            yield entry.parent
            entry = self.engine.history.entries[entry.parent]

    def on_idle(self) -> float | None:
        if not self.held:
            return None
        has_threads = any(call.branch == THREAD for call in self.engine.ledger.calls)
        if (
            has_threads
            and self.engine.ledger.matcher.unreached()
            and (left_s := self.engine.ledger.moved_at + THREADS_WAIT_S - self.engine.loop.time()) > 0
        ):
            return left_s
        self._stop(None)
        return None

    def first_difference(self) -> Found | None:
        """Returns the first record that the function no longer repeats. Call it after the function has stopped."""
        if self.found is not None:
            return self.found
        matcher = self.engine.ledger.matcher
        new = [call for call in self.held if call.id is None]
        for call in new:
            if (entry := matcher.with_other_inputs(call)) is not None:
                return Found(
                    "step_changed",
                    f"{call.title} is called with other inputs or another match= value than in the recorded run, so it would "
                    "run again.",
                    entry,
                    call.line,
                )
        sleeps = [one for one in matcher.unclaimed.values() if one.status == "sleeping" and one.cancelled_after is None]
        if (
            self.engine.checkpoints.resumed_from is not None
        ):  # A function that resumes may skip the sleep that follows its checkpoint.
            sleeps = []
        left = sorted(
            [*matcher.unreached(), *filter(matcher.is_expected, sleeps)], key=lambda one: (one.called_after, one.number)
        )
        has_forgotten = self.engine.history.generation > 0 and all("saved" in one.notes for one in left)
        has_checkpoint = self.engine.state.assignment.get("checkpoint") is not None or bool(left)
        if new and has_forgotten and has_checkpoint and self.engine.checkpoints.saved is None and not matcher.claims:
            self.is_setup_missing = True
            return None
        if not left:
            return None
        instead = f"calls {new[0].title} where the recorded run called" if new else "no longer calls"
        return Found("replay_diverged", f"the function {instead} {title(left[0])}.", left[0], new[0].line if new else None)

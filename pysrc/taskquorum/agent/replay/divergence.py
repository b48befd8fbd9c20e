"""Reports where a replayed task function behaves differently from its recorded run."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Final

from taskquorum.agent.replay.call import THREAD, DurableCall, ambiguity, title_of
from taskquorum.agent.replay.effects.outline import place_of
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.ledger import Ledger
from taskquorum.agent.replay.matching import Match, repeated_across_checkpoints
from taskquorum.agent.replay.mismatches import Mismatch
from taskquorum.agent.replay.warnings import WarningSink
from taskquorum.common.json_values import printable

LOST_STATE_CHARACTERS_MAX: Final = 300
_FROM_FIRST_TWIN: Final = "Then retry the task from the first of those calls."


class Divergence:
    """Turns changed and skipped calls into warnings, or fails the task through `refuse(code, message)`."""

    def __init__(self, ledger: Ledger, warnings: WarningSink, refuse: Callable[[str, str], None]) -> None:
        self._ledger = ledger
        self._warnings = warnings
        self._refuse = refuse
        self.mismatch: Mismatch | None = None

    def check_match(self, call: DurableCall, match: Match, *, has_same_kind: bool) -> None:
        """Warns or fails if a replayed call differs from the journal record that it has just been matched to."""
        entry = match.entry
        matcher = self._ledger.matcher
        report = functools.partial(self._report, entry, call)
        if match.doubt and call.has_match and call.kind == "effect":
            report(
                self._refuse,
                "step_changed",
                f"{call.title} was already started with a different match= value, so it is not run again. Restore the earlier "
                "value and retry the task, or submit a new task.",
            )
        elif match.doubt:
            report(self._warnings.doubt, "step_changed", match.doubt)
        elif match.is_by_gist:
            if entry.has_outcome and not matcher.is_edited_by_deploy(call, entry):
                report(
                    self._warnings.caution,
                    "input_changed",
                    f"{call.title} got its recorded response, although its system prompt, model or settings are different now. "
                    "If you have edited them, give each deploy its own agent version. If they identify the call, use ctx.scope.",
                )
        elif (entry.status != "open" or entry.id in matcher.enclosing) and (how := matcher.difference(call, entry)):
            report(
                self._warnings.loss if how.is_certain else self._warnings.caution,
                "input_changed",
                f"{call.title} has a record, but {how.text}. If the result does not depend on that, add match=None to the call "
                "and retry the task. Otherwise retry the task from that step.",
            )
        elif call.kind != "sleep" and matcher.has_other_site(call, entry):
            may_have_moved = place_of(entry.notes).may_equal(place_of(call.notes()))
            report_site = self._warnings.caution if may_have_moved else self._warnings.loss
            report(report_site, "step_ambiguous", repeated_across_checkpoints(call))
        if entry.has_outcome and matcher.may_swap_results(call):
            report(self._warnings.loss, "step_ambiguous", f"{ambiguity(call)} {_FROM_FIRST_TWIN}")
        if "unstored" in entry.notes and (entry.has_outcome or entry.cancelled_after is not None):
            report(self._warnings.loss, *entry.notes["unstored"])
        if not has_same_kind:
            report(
                self._refuse,
                "step_changed",
                f"an earlier attempt used the name of {call.title} for a different kind of call. Restore the earlier "
                "code and retry the task, or retry it from that step.",
            )

    def check_new_twin(self, call: DurableCall) -> None:
        """Checks a new call that is identical to one without a fixed order, which may have taken this call's record."""
        if self._ledger.matcher.has_twin_with_result(call):
            self._warnings.loss("step_ambiguous", f"{ambiguity(call)} {_FROM_FIRST_TWIN}")

    def note_lost_state(self, message: str) -> None:
        history = self._ledger.history
        number = max((entry.number for entry in history.entries.values() if entry.status == "completed"), default=0)
        if number and "lost_state" not in history.notes:
            self._ledger.journal.note(lost_state=[number, printable(message, LOST_STATE_CHARACTERS_MAX)])

    def check_lost_state(self) -> None:
        """Checks that the replay skips no step whose change an adapter has reported as lost."""
        history = self._ledger.history
        number, message = history.notes.get("lost_state", (0, ""))
        if number and any(entry.number == number for entry in history.entries.values()):
            self._warnings.loss("change_lost", message)

    def check_reached(self, first: DurableCall | None, *, with_threads: bool) -> None:
        """Warns or fails if the task function has skipped a recorded call.

        `first` is the first new call, or None if the function has made none. `with_threads` also checks calls made in threads.
        """
        left = self._ledger.matcher.unreached()
        if not with_threads:
            left = [entry for entry in left if entry.notes.get("branch") != THREAD and "in_thread" not in entry.notes]
        if not left:
            return
        missed = title_of(left[0].kind, left[0].id.name, left[0].id.key)
        entry = self._ledger.history.entries.get(first.id) if first and first.id else None
        if first is not None and entry is not None and entry.is_reopened and entry.number <= self._ledger.recorded_until:
            reason = f"{first.title} is about to run again after an error, but {missed} may have depended on that error"
            remedy = "Retry the task from the failing step, and give that step retry=."
            self._report(entry, None, self._warnings.doubt, "replay_diverged", f"{reason}. {remedy}")
            return
        instead = "" if first is None else f" before starting {first.title}"
        remedy = (
            "If a deploy has changed the calls, restore the earlier code and retry the task. Otherwise retry it from that step. "
            "To prevent this, base decisions only on the task's data and on the results of steps, and use ctx.timeout."
        )
        message = f"the replay did not reach the record of {missed}{instead}. {remedy}"
        self._report(left[0], None, self._warnings.doubt, "replay_diverged", message)

    def _report(self, entry: Entry, call: DurableCall | None, how: Callable[[str, str], None], code: str, message: str) -> None:
        """Fails or warns through `how`. Notes which step caused the failure or the first warning, for the dashboard."""
        was_ending = self._ledger.ending is not None
        given = call.input if call else None
        how(code, message)
        if not was_ending and (self.mismatch is None or self._ledger.ending is not None):
            self.mismatch = Mismatch(code, message, entry, given)
            self.mismatch.note(self._ledger.journal, self._ledger.journal.hold.key[1], entry.notes.get("input"))

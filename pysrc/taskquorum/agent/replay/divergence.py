"""Reports where a replayed task function behaves differently from its recorded run."""

from __future__ import annotations

import functools
from collections.abc import Callable

from taskquorum.agent.replay.call import THREAD, DurableCall, ambiguity, title_of
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.ledger import Ledger
from taskquorum.agent.replay.matching import Match, repeated_across_checkpoints
from taskquorum.agent.replay.mismatches import Mismatch
from taskquorum.agent.replay.warnings import WarningSink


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
                f"{call.title} was already started with a different match= value, so it is not run again. Keep match= the "
                "same in every attempt, or submit a new task.",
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
                self._warnings.caution,
                "input_changed",
                f"{call.title} was matched with its record, although {how}. If the result depends on that, pass the value as "
                "an argument of plain data. Otherwise pass match=.",
            )
        elif call.kind != "sleep" and matcher.has_other_site(call, entry):
            report(self._warnings.caution, "step_ambiguous", repeated_across_checkpoints(call))
        if entry.has_outcome and matcher.is_guess(call):
            report(self._warnings.caution, "step_ambiguous", ambiguity(call))
        if not has_same_kind:
            report(
                self._refuse,
                "step_changed",
                f"an earlier attempt used the name of {call.title} for a different kind of call. Give this call another name.",
            )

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
            remedy = "Give the failing step retry=, or retry the task from that step."
            self._report(entry, None, self._warnings.doubt, "replay_diverged", f"{reason}. {remedy}")
            return
        instead = "" if first is None else f" before starting {first.title}"
        remedy = (
            "Base decisions only on the task's data and on the results of steps, use ctx.timeout for timeouts, or retry "
            "the task from that step."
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

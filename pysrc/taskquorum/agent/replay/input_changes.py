"""Detects that a step has changed one of its inputs. A replay skips the step, so such a change is lost."""

from __future__ import annotations

from typing import Final

from taskquorum.agent.replay.branches import Branches
from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.records import Notes
from taskquorum.agent.replay.warnings import WarningSink
from taskquorum.agent.replay.watching import reporter
from taskquorum.agent.step_inputs.digests import ANY, NAME_BYTES_MAX, Digests, shown
from taskquorum.agent.step_inputs.value_walk import ATOMS

CHANGES_MAX: Final = 4
"""Maximum number of changed inputs that a step's record lists."""


class InputChanges:
    """Compares the inputs of each step before and after its function runs."""

    def __init__(self, branches: Branches, warnings: WarningSink) -> None:
        self._branches = branches
        self._warnings = warnings

    @property
    def _digests(self) -> Digests:
        return self._branches.digests

    def before_run(self, call: DurableCall) -> int:
        """Warns if the step is about to see a value that lacks an earlier change. Returns the argument for `after_run`."""
        for value in call.values if self._branches.digests.changed else ():
            if step := self._digests.lost_by(value):
                reason = f"{call.title} runs with {_shown(call, [value.name])} as it was before {step} changed it"
                report = reporter(self._warnings, value.name)
                report("change_lost", f"{reason}, because a replay skips that step. Return the new value from it.")
        if self._branches.spawned or call.is_timed:
            call.values = self._digests.again(call.values)
        return self._branches.runs

    def after_run(self, call: DurableCall, runs: int, delivered: int) -> None:
        """Notes the inputs that have changed while the step ran, and warns if no other code can have changed them.

        `delivered` is the position of the last outcome that the function has received.
        """
        for _, value, _, cell in call.values:
            if cell is not None or type(value) not in ATOMS:
                break
        else:
            return
        pairs = list(zip(call.values, self._digests.again(call.values), strict=True))
        changed = [old for old, new in pairs if old.digest != new.digest and ANY not in (old.digest, new.digest)][:CHANGES_MAX]
        if not changed:
            return
        call.extra_notes["changed"] = {one.name[:NAME_BYTES_MAX]: one.digest for one in changed}
        if self._branches.runs == runs:
            for value in changed:
                self._digests.mark(value)
            self._report(call, [one.name for one in changed])
        else:
            call.extra_notes["changed_to"] = [
                delivered,
                *(new.digest for old, new in pairs if any(old is one for one in changed)),
            ]

    def on_replayed(self, call: DurableCall, notes: Notes, delivered: int) -> None:
        """Warns if an input that changed during the recorded step lacks that change now, because then the step had made it."""
        changed, (finished_at, *afterwards) = notes["changed"], notes.get("changed_to", [-1])
        suspects = [one for one in call.values if one.name[:NAME_BYTES_MAX] in changed and one.digest != ANY]
        pairs = zip(suspects, self._digests.again(suspects), strict=True)
        lost = [
            now
            for before, now in pairs
            if now.digest in (before.digest, changed[now.name[:NAME_BYTES_MAX]])
            or (finished_at == delivered and now.digest not in afterwards)
        ]
        for value in lost:
            self._digests.mark(value, call.title)
        if lost:
            self._report(call, [one.name for one in lost])

    def _report(self, call: DurableCall, names: list[str]) -> None:
        reason = f"{call.title} has changed {_shown(call, names)}. A replay skips the step, so that change is lost"
        report = reporter(self._warnings, *names)
        report("step_changes_input", f"{reason}. Return the new value, and assign it outside the step.")


def _shown(call: DurableCall, names: list[str]) -> str:
    return shown(names, call.work and call.work.function)

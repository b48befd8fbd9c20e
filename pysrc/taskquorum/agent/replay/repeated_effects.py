"""Recognises an effect or a child that a function starts a second time, because a checkpoint has hidden its record."""

from __future__ import annotations

from collections import defaultdict
from typing import Any, Final

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.history import Entry, Group, History
from taskquorum.agent.replay.matching import Matcher
from taskquorum.agent.replay.records import Notes, TaskNotes
from taskquorum.agent.step_inputs.digests import short_digest

KINDS: Final = ("effect", "child")
FORGOTTEN_MAX: Final = 128
"""Maximum number of digests of deleted records that the task's notes keep."""


class RepeatedEffects:
    """Holds the effects and children that were recorded outside the loops that save checkpoints."""

    def __init__(self, history: History, matcher: Matcher) -> None:
        self._history, self._matcher = history, matcher
        self._earlier: defaultdict[tuple[Any, ...], list[Entry]] = defaultdict(list)
        for entry in history.entries.values():
            if entry.kind in KINDS and entry.status != "open" and "in_loop" not in entry.notes:
                if "site" in entry.notes:
                    self._earlier["site", entry.id.name, entry.notes["site"]].append(entry)
                    self._earlier["single", entry.group].append(entry)
                self._earlier["group", entry.group].append(entry)
                if entry.notes.get("doubt") == "checkpoint":
                    self._earlier["doubted", entry.group].append(entry)

    def may_repeat(self, call: DurableCall) -> bool:
        """Returns whether a call without a record may have been made before. Each earlier record counts for one call."""
        if call.kind not in KINDS:
            return False
        if self._is_forgotten(call) or call.is_in_loop:
            return self._is_forgotten(call)
        matcher = self._matcher
        keys: list[tuple[Any, ...]] = [("site", call.name, call.site)]
        if call.kind == "effect" and not matcher.spans_checkpoints(call.group):
            keys.append(("group", call.group))
        elif call.kind == "effect":
            # This effect was recorded after several different checkpoints, so it is probably called in a loop on purpose. It
            # could also be a one-time effect that was repeated by accident. To detect that, still compare the call with two kinds
            # of records: those already flagged as possible repeats, and those of calls made outside any loop, which are the ones
            # that have a `site`.
            keys += [("doubted", call.group), *([("single", call.group)] if call.site is not None else [])]
        for entries in (self._earlier.get(key, []) for key in keys if call.is_resumed):
            while entries:
                if (entry := entries.pop()).id in matcher.unclaimed and matcher.is_before_checkpoint(entry):
                    return True
        return False

    def _is_forgotten(self, call: DurableCall) -> bool:
        forgotten = self._history.notes.get("forgotten")
        return bool(forgotten and not call.extra_notes["saved"] and set(_marks(call.group, call.notes())).intersection(forgotten))

    def can_verify(self, call: DurableCall) -> bool:
        """Returns whether `verify` can find the earlier call. It cannot if a deleted step has given that call other arguments."""
        return not self._is_forgotten(call) or _marks(call.group, call.notes())[-1] in self._history.notes["forgotten"]

    def notes_to_keep(self) -> TaskNotes:
        """Returns the notes by which a later attempt recognises these calls after `forget_steps` has deleted their records."""
        found = [
            _marks(one.group, one.notes) for one in self._history.entries.values() if one.kind in KINDS and one.status != "open"
        ]
        new = [*(mark for one in found for mark in one[:-1]), *(one[-1] for one in found if one)]
        marks = list(dict.fromkeys([*self._history.notes.get("forgotten", ()), *new]))
        # The oldest marks belong to the function's setup, and the newest to the current round.
        del marks[FORGOTTEN_MAX // 2 : -FORGOTTEN_MAX // 2]
        return {"forgotten": marks} if marks else {}


def _marks(group: Group, notes: Notes) -> list[str]:
    """Returns digests that a repetition of a call may share with it. The last one stands for exactly the same inputs."""
    same_inputs = group, notes.get("fingerprint"), sorted(notes.get("inputs", {}).items())
    marks: list[object] = [group, (group[0], notes["site"]), same_inputs] if "site" in notes else [group[0], same_inputs]
    if "in_loop" in notes:
        marks = [same_inputs] if "in_outer_loop" in notes else []
    return [short_digest(ascii(one).encode()) for one in marks]

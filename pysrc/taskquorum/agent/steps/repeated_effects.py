"""Recognises an effect or a child that a function starts a second time, because a checkpoint has hidden its record."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Any, Final

from taskquorum.agent.steps.call import Call
from taskquorum.agent.steps.digests import short_digest
from taskquorum.agent.steps.history import Entry, History
from taskquorum.agent.steps.matching import Matcher

KINDS: Final = ("effect", "child")
FORGOTTEN_MAX: Final = 64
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

    def may_repeat(self, call: Call) -> bool:
        """Returns whether a call without a record may have been made before. Each earlier record counts for one call."""
        if call.kind not in KINDS or call.is_in_loop:
            return False
        if not call.extra_notes["saved"] and not set(_marks(call)).isdisjoint(self._history.notes.get("forgotten", ())):
            return True
        matcher = self._matcher
        keys: list[tuple[Any, ...]] = [("site", call.name, call.site)]
        if call.kind == "effect" and not matcher.spans_checkpoints(call.group):
            keys.append(("group", call.group))
        elif call.kind == "effect" and call.site is not None:
            keys.append(("single", call.group))
        for entries in (self._earlier.get(key, []) for key in keys if call.is_resumed):
            while entries:
                if (entry := entries.pop()).id in matcher.unclaimed and matcher.is_before_checkpoint(entry):
                    return True
        return False

    def notes_to_keep(self, calls: Iterable[Call]) -> dict[str, Any]:
        """Returns the notes by which a later attempt recognises these calls after `forget_steps` has deleted their records."""
        setup = (call for call in calls if call.kind in KINDS and not call.is_in_loop and not call.extra_notes["saved"])
        marks = dict.fromkeys([*self._history.notes.get("forgotten", ()), *(mark for call in setup for mark in _marks(call))])
        return {"forgotten": list(marks)[:FORGOTTEN_MAX]} if marks else {}


def _marks(call: Call) -> list[str]:
    same_inputs = call.group, call.fingerprint, sorted(call.inputs.items())
    same_place: list[object] = [] if call.site is None else [call.group, (call.name, call.site)]
    return [short_digest(ascii(one).encode()) for one in same_place or [same_inputs]]

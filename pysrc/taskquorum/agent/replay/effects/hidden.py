"""Chooses the effects and children whose records a checkpoint hides, and with which a resumed function's calls are compared."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterator
from typing import Final

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.effects import forgotten
from taskquorum.agent.replay.effects.comparison import EarlierCall, EarlierCalls, Repetition
from taskquorum.agent.replay.effects.outline import Outline
from taskquorum.agent.replay.history import Entry, History
from taskquorum.agent.replay.matching import Matcher
from taskquorum.agent.replay.records import TaskNotes

KINDS: Final = ("effect", "child")


class HiddenCalls:
    """Holds the effects and children that were recorded outside the loops that save checkpoints."""

    def __init__(self, history: History, matcher: Matcher) -> None:
        self._history = history
        self._matcher = matcher
        self._earlier: defaultdict[Hashable, list[Entry]] = defaultdict(list)
        self._similar: dict[Hashable, EarlierCalls] = {}
        self._repeated: set[tuple[Hashable, Entry | None]] = set()
        for entry in history.entries.values():
            if entry.kind in KINDS and entry.status != "open" and "in_loop" not in entry.notes:
                for group in self._groups_of(entry):
                    self._earlier[group].append(entry)

    def _groups_of(self, entry: Entry) -> Iterator[Hashable]:
        if entry.parent is not None:
            if site := self._outermost(entry).notes.get("site"):
                yield "inside", entry.id.name, site
            return
        yield "group", entry.group
        if "site" in entry.notes:
            yield "site", entry.id.name, entry.notes["site"]
            yield "single", entry.group
        if entry.notes.get("doubt") == "checkpoint":
            yield "doubted", entry.group

    def repeated_by(self, call: DurableCall) -> Repetition | None:
        """Returns the earlier call that a call without a record may repeat. Each earlier record counts for one call."""
        namesake = self._among_forgotten(call)
        if namesake is not None and namesake.shared is not None:
            return namesake
        for group in self._groups_for(call):
            if (found := self._find(group, call)) is not None:
                return found
            if namesake is None and group[0] in ("group", "single"):
                namesake = self._namesake(group)
        return namesake

    def _among_forgotten(self, call: DurableCall) -> Repetition | None:
        notes = self._history.notes
        if not forgotten.includes(notes, call):
            return None
        namesakes = forgotten.namesakes(notes, call) if call.kind == "effect" else []
        found = EarlierCalls(namesakes).find(Outline.of_call(call))
        return found or (None if forgotten.has_new_key(notes, call) else Repetition(None, None))

    def _groups_for(self, call: DurableCall) -> Iterator[tuple[Hashable, ...]]:
        """Yields the groups of records with which a call is compared."""
        outermost = call
        while outermost.outer is not None:
            outermost = outermost.outer
        if call.is_in_loop or not outermost.is_resumed:
            return
        if call.outer is not None:
            if call.kind == "effect":
                yield "inside", call.name, outermost.site
            return
        yield "site", call.name, call.site
        if call.kind != "effect":
            return
        if not self._matcher.spans_checkpoints(call.group):
            yield "group", call.group
            return
        # This effect was recorded after several different checkpoints, so it is probably called in a loop on purpose. It could
        # also be a one-time effect that was repeated by accident. To detect that, still compare the call with two kinds of
        # records: those already flagged as possible repeats, and those of calls made outside any loop.
        yield "doubted", call.group
        if call.site is not None:
            yield "single", call.group

    def _find(self, group: Hashable, call: DurableCall) -> Repetition | None:
        if group not in self._earlier:
            return None
        if group not in self._similar:
            self._similar[group] = EarlierCalls(EarlierCall(Outline.of_record(entry), entry) for entry in self._earlier[group])
        found = self._similar[group].find(Outline.of_call(call), lambda entry, shared: self._counts(group, entry))
        if found is not None:
            self._repeated.add((group, found.entry))
        return found

    def _namesake(self, group: Hashable) -> Repetition | None:
        entries = self._earlier.get(group, [])
        while entries:
            entry = entries.pop()
            if self._counts(group, entry):
                return Repetition(entry, None)
        return None

    def _counts(self, group: Hashable, entry: Entry) -> bool:
        return self.is_hidden(entry) and (group, entry) not in self._repeated

    def is_hidden(self, entry: Entry) -> bool:
        outermost = self._outermost(entry)
        return outermost.id in self._matcher.unclaimed and self._matcher.is_before_checkpoint(outermost)

    def _outermost(self, entry: Entry) -> Entry:
        while entry.parent is not None and entry.parent in self._history.entries:
            entry = self._history.entries[entry.parent]
        return entry

    def notes_to_keep(self) -> TaskNotes:
        """Returns the notes by which a later attempt recognises these calls after `forget_steps` has deleted their records."""
        deleted = [entry for entry in self._history.entries.values() if entry.kind in KINDS and entry.status != "open"]
        return forgotten.notes_of_deleted(self._history.notes, deleted)

"""Recognises a call that may repeat an effect which a retry, a fork or a rollback has kept.

The function normally calls such an effect again and gets its record. It does not if the call's key has changed, for example
because a model has given its tool call a new id.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable
from typing import Final, NamedTuple

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.history import Entry, History, StepId
from taskquorum.agent.replay.matching import Matcher
from taskquorum.agent.replay.records import Notes, Shared, TaskNotes
from taskquorum.agent.replay.resemblance import Place, Resemblance, SimilarRecords, digest_of, inputs_of, mark_of
from taskquorum.agent.step_inputs.digests import BRANCH

FORGOTTEN_MAX: Final = 16
"""Maximum number of kept effects that are remembered after `forget_steps` has deleted their records."""


class KeptEffects:
    """Holds the kept effects. Each counts until a call claims it, or until a decision has identified the call that repeats it."""

    def __init__(self, history: History, matcher: Matcher) -> None:
        self._history = history
        self._matcher = matcher
        self._records: dict[Hashable, SimilarRecords] = defaultdict(lambda: SimilarRecords(compares_callers=False))
        self._checkpoints: defaultdict[str, set[str | None]] = defaultdict(set)
        """The checkpoints after which each effect has been called."""
        self._decisions: defaultdict[str, list[StepId]] = defaultdict(list)
        """For each kept effect, the new calls that might have repeated it, so that `verify` or a person had to decide.

        The key is the mark of that effect's record. If `forget_steps` has deleted the record, the key is the effect's name.
        """
        self._outside_loops: list[Entry] = []
        for entry in history.entries.values():
            if entry.kind == "effect":
                self._add(entry)

    def _add(self, entry: Entry) -> None:
        name = entry.id.name
        notes = entry.notes
        self._checkpoints[name].add(notes.get("checkpoint"))
        if "repeats" in notes:
            self._decisions[notes["repeats"][0] or name].append(entry.id)
        if entry.is_rewound and entry.status != "open":
            group = name
        elif entry.is_reopened and entry.status == "completed" and "effect" in notes:
            # A rollback follows a change of the task's inputs, so a call with other keys is new work.
            group = notes["effect"][0]
        else:
            return
        if not self._is_covered_by_outer(entry):
            self._records[group, notes.get("checkpoint")].add(entry)
            if "in_loop" not in notes:
                self._records[group].add(entry)
                self._outside_loops.append(entry)

    def repeated_by(self, call: DurableCall) -> Resemblance | None:
        """Returns the kept effect that a call without a record may repeat."""
        if not self._records:
            return None
        assert call.id is not None
        checkpoints = self._checkpoints[call.name]
        checkpoints.add(call.checkpoint)
        # A loop that saves checkpoints does not repeat its earlier rounds, so only the current round's records count for it.
        is_round = len(checkpoints) > 2
        for group in (call.name, call.extra_notes["effect"][0]):
            indexes: list[Hashable] = [(group, call.checkpoint)]
            if not is_round:
                indexes.append(group)
            for index in indexes:
                if index in self._records and (found := self._records[index].find(call, self._counts)):
                    self._decisions[mark_of(found.entry)].append(call.id)
                    return found
        return None

    def shared_with_forgotten(self, call: DurableCall) -> Shared | None:
        """Returns what the call has in common with a kept effect that still counted when `forget_steps` deleted it."""
        forgotten = self._history.notes.get("forgotten_kept")
        if not forgotten:
            return None
        assert call.id is not None
        own = _Outline.of(call.name, call.notes())
        namesakes = [other for other in map(_Outline._make, forgotten) if other.name == own.name]
        decided = (self._history.entries.get(step) for step in self._decisions[call.name])
        recovered = sum(entry is not None and "recovered" in entry.notes for entry in decided)
        if recovered >= len(namesakes):
            return None
        for other in namesakes:
            if (shared := own.shared_with(other)) is not None:
                self._decisions[call.name].append(call.id)
                return shared
        return None

    def notes_to_keep(self) -> TaskNotes:
        """Returns the notes by which the kept effects go on counting after `forget_steps`, until its next call."""
        counting = [entry for entry in self._outside_loops if self._counts(Resemblance(entry, "line"))]
        if not counting:
            return {}
        return {"forgotten_kept": [list(_Outline.of(entry.id.name, entry.notes)) for entry in counting[:FORGOTTEN_MAX]]}

    def _counts(self, found: Resemblance) -> bool:
        entry = found.entry
        if entry.id not in self._matcher.unclaimed:
            return False
        entries = self._history.entries
        calls = (entries.get(step) for step in self._decisions.get(mark_of(entry), ()))
        decided = [call.notes for call in calls if call is not None and call.status == "completed"]
        if any(_is_same_call(entry.notes, notes) for notes in decided):
            return False
        if found.shared != "line":
            return True
        is_recovered = any("recovered" in notes for notes in decided)
        return entry.is_rewound and entry.notes.get("failure") != "known" and not is_recovered

    def _is_covered_by_outer(self, entry: Entry) -> bool:
        """Returns whether the effect is part of a finished effect, or of a finished step that has claimed it."""
        outer = self._history.entries.get(entry.parent) if entry.parent else None
        return outer is not None and outer.has_outcome and (outer.kind == "effect" or "claims_kept" in outer.notes)


class _Outline(NamedTuple):
    """The parts of an effect's call that the rule compares. All but `line` are digests."""

    name: str
    key: str
    inputs: str
    line: str

    @classmethod
    def of(cls, name: str, notes: Notes) -> _Outline:
        inputs = sorted(item for item in notes.get("inputs", {}).items() if item[0] != BRANCH)
        return cls(digest_of(name), notes.get("own_key", ""), digest_of(notes.get("fingerprint"), inputs), notes.get("line", ""))

    def shared_with(self, other: _Outline) -> Shared | None:
        if self.key and self.key == other.key:
            return "key"
        if self.inputs == other.inputs:
            return "inputs"
        return "line" if Place("", self.line).may_equal(Place("", other.line)) else None


def _is_same_call(notes: Notes, other: Notes) -> bool:
    return notes.get("own_key") == other.get("own_key") and inputs_of(notes) == inputs_of(other)

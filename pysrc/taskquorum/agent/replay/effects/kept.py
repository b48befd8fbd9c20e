"""Chooses the effects that a retry, a fork or a rollback has kept, and with which a new call is compared.

The function normally calls such an effect again and gets its record. It does not if the call's key has changed, for example
because a model has given its tool call a new id.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.effects import forgotten
from taskquorum.agent.replay.effects.comparison import EarlierCall, EarlierCalls, Repetition
from taskquorum.agent.replay.effects.identical import ANY_CALL, IdenticalCalls
from taskquorum.agent.replay.effects.outline import Outline, digest_of_call, inputs_of, mark_of
from taskquorum.agent.replay.history import Entry, History, StepId
from taskquorum.agent.replay.matching import Matcher
from taskquorum.agent.replay.records import Shared, TaskNotes


class KeptEffects:
    """Holds the kept effects. Each counts until a call claims it, or until a decision has identified the call that repeats it."""

    def __init__(self, history: History, matcher: Matcher) -> None:
        self._history = history
        self._matcher = matcher
        self._records: defaultdict[Hashable, EarlierCalls] = defaultdict(EarlierCalls)
        self._checkpoints: defaultdict[str, set[str | None]] = defaultdict(set)
        """The checkpoints after which each effect has been called."""
        self._decisions: defaultdict[str, list[StepId]] = defaultdict(list)
        """For each kept effect, the new calls that might have repeated it, so that `verify` or a person had to decide.

        The key is the mark of that effect's record. If `forget_steps` has deleted the record, the key is the effect's name.
        """
        self._outside_loops: list[Entry] = []
        self.identical = IdenticalCalls(history, matcher, self._decisions)
        for name, digests in history.notes.get("kept_digests", {}).items():
            for digest in digests:
                self.identical.add_forgotten(name, digest)
        for name, count in history.notes.get("kept_counts", {}).items():
            for _ in range(count):
                self.identical.add_forgotten(name, ANY_CALL)
        for entry in history.entries.values():
            if entry.kind == "effect":
                self._add(entry)

    def _add(self, entry: Entry) -> None:
        name = entry.id.name
        notes = entry.notes
        self._checkpoints[name].add(notes.get("checkpoint"))
        if "repeats" in notes:
            self._decisions[notes["repeats"][0] or name].append(entry.id)
        is_rewound = entry.is_rewound and entry.status != "open"
        is_outdated = self._is_outdated(entry)
        if is_rewound or is_outdated:
            self.identical.add(entry)
        if is_rewound:
            group = name
        elif (is_outdated or entry.is_reopened) and entry.status == "completed" and "effect" in notes:
            # The task's data or inputs have changed, so a call with other keys is new work.
            group = notes["effect"][0]
        else:
            return
        if not self._is_covered_by_outer(entry):
            earlier = EarlierCall(Outline.of_record(entry).without_callers(), entry)
            self._records[group, notes.get("checkpoint")].add(earlier)
            if "in_loop" not in notes:
                self._records[group].add(earlier)
                self._outside_loops.append(entry)

    def _is_outdated(self, entry: Entry) -> bool:
        """With new data, any step may run again, and leave its effects unclaimed. The steps before a kept checkpoint do not."""
        history = self._history
        has_old_data = entry.notes.get("data_version", 0) != history.data_version
        return (
            has_old_data and not entry.is_rewound and entry.status == "completed" and entry.number > (history.rewound_after or 0)
        )

    def repeated_by(self, call: DurableCall) -> Repetition | None:
        """Returns the kept effect that a call without a record may repeat."""
        assert call.id is not None
        identical = None if _is_inside_decided_repetition(call) else self.identical.repeated_by(call)
        found = identical or self._among_records(call) or self._among_forgotten(call)
        if found is not None:
            self._decisions[call.name if found.entry is None else mark_of(found.entry)].append(call.id)
        return found

    def _among_records(self, call: DurableCall) -> Repetition | None:
        if not self._records:
            return None
        checkpoints = self._checkpoints[call.name]
        checkpoints.add(call.checkpoint)
        # A loop that saves checkpoints does not repeat its earlier rounds, so only the current round's records count for it.
        is_round = len(checkpoints) > 2
        outline = Outline.of_call(call).without_callers()
        for group in (call.name, call.extra_notes["effect"][0]):
            indexes: list[Hashable] = [(group, call.checkpoint)]
            if not is_round:
                indexes.append(group)
            for index in indexes:
                if index in self._records and (found := self._records[index].find(outline, self._counts)):
                    return found
        return None

    def _among_forgotten(self, call: DurableCall) -> Repetition | None:
        namesakes = forgotten.kept_namesakes(self._history.notes, call.name)
        if not namesakes:
            return None
        decided = (self._history.entries.get(step) for step in self._decisions[call.name])
        recovered = sum(entry is not None and "recovered" in entry.notes for entry in decided)
        if recovered >= len(namesakes):
            return None
        return EarlierCalls(namesakes).find(Outline.of_call(call).without_callers())

    def notes_to_keep(self) -> TaskNotes:
        """Returns the notes by which the kept effects go on counting after `forget_steps`, until its next call."""
        return forgotten.notes_of_kept([entry for entry in self._outside_loops if self._counts(entry, "line")])

    def _counts(self, entry: Entry, shared: Shared) -> bool:
        is_outdated = self._is_outdated(entry)
        if entry.id not in self._matcher.unclaimed or (is_outdated and self.identical.is_claimed(entry)):
            return False
        entries = self._history.entries
        calls = (entries.get(step) for step in self._decisions.get(mark_of(entry), ()))
        decided = [call.notes for call in calls if call is not None and call.status == "completed"]
        if any(digest_of_call(notes) == digest_of_call(entry.notes) for notes in decided):
            return False
        if shared != "line":
            return True
        is_recovered = any("recovered" in notes for notes in decided)
        return (entry.is_rewound or is_outdated) and entry.notes.get("failure") != "known" and not is_recovered

    def _is_covered_by_outer(self, entry: Entry) -> bool:
        """Returns whether the effect is part of a finished effect, or of a finished step that has claimed it."""
        outer = self._history.entries.get(entry.parent) if entry.parent else None
        return outer is not None and outer.has_outcome and (outer.kind == "effect" or "claims_kept" in outer.notes)


def _is_inside_decided_repetition(call: DurableCall) -> bool:
    """Returns whether an enclosing effect runs because a decision has found that a call with its inputs has not done the work."""
    outer = call.outer
    while outer is not None:
        if outer.earlier is not None and inputs_of(outer.earlier.notes) == inputs_of(outer.notes()):
            return True
        outer = outer.outer
    return False

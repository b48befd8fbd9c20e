"""Finds the kept effect that has a call's name, `key=` and inputs, in any round, tool call or child task.

The comparison by key, inputs or line alone (kept.py) stays within one round, because a loop would otherwise need a decision for
each of its items. An identical call is rare enough to need one anywhere.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Final

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.effects.comparison import Repetition
from taskquorum.agent.replay.effects.outline import digest_of_call, digests_of_call, mark_of
from taskquorum.agent.replay.history import Entry, History, StepId
from taskquorum.agent.replay.matching import Matcher
from taskquorum.agent.replay.records import TaskNotes

CLAIMS_MAX: Final = 64
"""Maximum number of claims that the task's notes keep. An older one counts again after a checkpoint, and may cause a question."""
LISTED_MAX: Final = 32
"""Maximum number of effects that are listed for a new child. A longer list is replaced by the effects' names."""
DIGEST_PREFIX: Final = "py:"
"""Marks this SDK's digests in `effects_in_doubt`. Another SDK cannot compute them, and compares only the name."""
ANY_CALL: Final = ""
"""Stands for the digest of an effect if the task's notes had no room for it. Every call with its name may then repeat it."""
ANY_NAME: Final = ""
"""Stands for the name of such an effect, if there was no room for that either."""


class IdenticalCalls:
    """Holds kept effects by name and digest. Each counts until an identical call has claimed it or has had a decision."""

    def __init__(self, history: History, matcher: Matcher, decisions: Mapping[str, Sequence[StepId]]) -> None:
        """`decisions` is that of `KeptEffects`."""
        self._history = history
        self._matcher = matcher
        self._decisions = decisions
        self._kept: dict[str, dict[str, list[Entry | None]]] = {}
        """The records by name and digest. None stands for a record that `forget_steps` has deleted."""
        self._digests: dict[Entry, str] = {}
        self._claimed: set[Entry] = set()
        # A retry changes the generation. The function may then take another path, so its earlier claims no longer hold.
        noted = history.notes.get("claimed_kept", [])
        self._claimed_numbers = noted[1:] if noted[:1] == [history.generation] else []

    def add(self, entry: Entry) -> None:
        digest = self._digests[entry] = digest_of_call(entry.notes)
        self._kept.setdefault(entry.id.name, {}).setdefault(digest, []).append(entry)
        if entry.number in self._claimed_numbers:
            self._claimed.add(entry)

    def add_forgotten(self, name: str, digest: str) -> None:
        self._kept.setdefault(name, {}).setdefault(digest, []).append(None)

    def claim(self, call: DurableCall, entry: Entry) -> TaskNotes:
        """Notes that a call has got this record. Returns the notes that tell an attempt which resumes after the call."""
        if entry not in self._digests or entry in self._claimed or self._digests[entry] not in digests_of_call(call.notes()):
            return {}
        self._claimed.add(entry)
        self._claimed_numbers = [*self._claimed_numbers, entry.number][-CLAIMS_MAX:]
        return {"claimed_kept": [self._history.generation, *self._claimed_numbers]}

    def repeated_by(self, call: DurableCall) -> Repetition | None:
        for digest in digests_of_call(call.notes()) if call.name in self._kept else ():
            if counting := self._counting(call.name, digest):
                return Repetition(counting[0], "key" if call.has_own_key else "inputs")
        if any(name in self._kept and self._counting(name, ANY_CALL) for name in (call.name, ANY_NAME)):
            return Repetition(None, None)
        return None

    def unclaimed(self) -> Iterator[tuple[str, str]]:
        """Yields the name and digest of each effect that still counts."""
        for name in self._kept:
            yield from ((name, digest) for digest in self._unclaimed_digests(name))

    def in_doubt_for_child(self) -> list[dict[str, str]]:
        """Returns the effects that still count, in the form of `effects_in_doubt`."""
        effects = list(islice(self.unclaimed(), LISTED_MAX + 1))
        if len(effects) <= LISTED_MAX and all(digest != ANY_CALL for _, digest in effects):
            return [{"name": name, "digest": DIGEST_PREFIX + digest} for name, digest in effects]
        names = [name for name in self._kept if any(True for _ in self._unclaimed_digests(name))]
        return [{"name": name} for name in names] if len(names) <= LISTED_MAX else [{}]

    def _unclaimed_digests(self, name: str) -> Iterator[str]:
        by_digest = self._kept[name]
        for digest in list(by_digest):
            count = len(self._counting(name, digest))
            if count == 0:
                del by_digest[digest]  # A loop over many children would otherwise check it again for each child.
            yield from [digest] * count

    def _counting(self, name: str, digest: str) -> list[Entry | None]:
        kept = self._kept[name].get(digest, [])
        records = [entry for entry in kept if entry is not None]
        counting = [entry for entry in records if not self.is_claimed(entry) and not self._decided(mark_of(entry), digest)]
        forgotten_count = len(kept) - len(records)
        if forgotten_count:
            forgotten_count -= self._recovered_by_name(name) if digest == ANY_CALL else self._decided(name, digest)
        return [*counting, *[None] * forgotten_count]

    def _decided(self, mark: str, digest: str) -> int:
        """Returns the number of calls with this digest that have completed after a decision about the effect with this mark."""
        calls = (self._history.entries.get(step) for step in self._decisions.get(mark, ()))
        return sum(call is not None and call.status == "completed" and digest in digests_of_call(call.notes) for call in calls)

    def _recovered_by_name(self, name: str) -> int:
        """Returns the number of calls that were compared by this name alone, and whose work had already been done."""
        calls = (self._history.entries.get(step) for step in self._decisions.get(name, ()))
        return sum(call is not None and "recovered" in call.notes and call.notes["repeats"][1] is None for call in calls)

    def is_claimed(self, entry: Entry) -> bool:
        """Returns whether a call has claimed the effect, or the finished step or effect in which it happened."""
        if entry in self._claimed:
            return True
        outer = self._history.entries.get(entry.parent) if entry.parent else None
        while outer is not None:
            # A step that has run again has the id of the old one, but need not have called the effect.
            has_run_again = entry.is_rewound or outer.notes.get("data_version") != entry.notes.get("data_version")
            is_replayed = outer in self._claimed or (outer.id in self._matcher.claims and not has_run_again)
            if outer.has_outcome and is_replayed:
                return True
            outer = self._history.entries.get(outer.parent) if outer.parent else None
        return False


def has_digest(call: DurableCall, listed: str) -> bool:
    """Returns whether a call may have the digest of an item of `effects_in_doubt`."""
    return not listed.startswith(DIGEST_PREFIX) or listed.removeprefix(DIGEST_PREFIX) in digests_of_call(call.notes())

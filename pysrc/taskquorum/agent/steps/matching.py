"""Decides which recorded entry belongs to a call. Records are matched by arguments first, and by position as a fallback.

This module does no I/O. If it cannot decide whether a difference is harmless, it returns the record that earlier releases would
have used, together with a warning message (a "doubt").
"""

from __future__ import annotations

import functools
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b
from typing import Any, NamedTuple

from taskquorum.agent.steps.call import THREAD, Call
from taskquorum.agent.steps.history import Entry, Group, History, StepId


class Match(NamedTuple):
    entry: Entry
    doubt: str = ""
    """A message that explains why the record may be the wrong one and how to fix that. Empty if the match is certain."""


class Matcher:
    """Holds the entries of earlier attempts, and tracks which calls of this attempt have claimed them."""

    def __init__(self, history: History, checkpoint: Callable[[], str | None]) -> None:
        """`checkpoint` returns the digest of the checkpoint from which the function has resumed, or None."""
        self.claims: dict[StepId, Call] = {}
        self.unclaimed: dict[StepId, Entry] = {}
        self.enclosing: set[StepId | None] = set()
        """The ids of the steps that contain nested entries."""
        self._history, self._resumed_from = history, checkpoint
        self._index: defaultdict[tuple[Any, ...], list[Entry]] = defaultdict(list)
        self._branches: defaultdict[Group, set[str]] = defaultdict(set)
        self._checkpoints: defaultdict[tuple[Any, ...], set[str | None]] = defaultdict(set)
        self._first_call_after: dict[str | None, int] = {}
        self._skipping: set[str] = set()
        """The coroutines that have resumed from the checkpoint, and so will not repeat the calls that were recorded before it."""
        self._taken_from_before: set[tuple[Group, str | None]] = set()
        self._has_joined = self._repeats_rounds = False
        self._superseded_from: int | None = None
        self._next_n: dict[Group, int] = {}
        for entry in sorted(history.entries.values(), key=lambda one: one.id.n):
            self.add(entry)

    def add(self, entry: Entry) -> None:
        self.unclaimed[entry.id] = entry
        if not entry.kind:
            return
        self.enclosing.add(entry.parent)
        group, notes = entry.group, entry.notes
        branch, fingerprint, checkpoint = notes.get("branch", ""), notes.get("fingerprint"), notes.get("checkpoint")
        for key in (
            ("turn", group, branch, notes.get("turn", 0)),
            ("position", group, notes.get("position", 0)),
            ("offset", group, checkpoint, notes.get("offset", 0)),
            ("fingerprint", group, fingerprint),
        ):
            if entry not in self._index[key][-1:]:
                self._index[key].append(entry)
        self._branches[group].add(branch)
        self._checkpoints[group,].add(checkpoint)
        self._checkpoints[group, fingerprint].add(checkpoint)
        self._first_call_after[checkpoint] = min(entry.called_after, self._first_call_after.get(checkpoint, entry.called_after))

    # ---- finding a call's record ----------------------------------------------------------------

    def at_own_place(self, call: Call) -> Match | None:
        """Returns the record that has both the same inputs and the same position as the call, or None if there is none."""
        self._branches[call.group].add(call.branch)
        old = self.unclaimed.get(StepId(call.name, call.key, call.position))
        if old is not None and not old.kind:
            return Match(old)
        by_turn = self._free(call, "turn", call.group, call.branch, call.turn)
        candidates: Iterable[Entry] = by_turn
        if call.is_resumed:
            by_offset = [one for one in self._free(call, "offset", call.group, call.checkpoint, call.offset) if _in(one, call)]
            earlier = [one for one in by_turn if self.is_before_checkpoint(one)]
            candidates = [*by_offset, *earlier] if call.kind == "sleep" else [*earlier, *by_offset]
        return next((self._equal(call, entry) for entry in candidates if self._has_inputs(entry, call)), None)

    def by_inputs(self, call: Call, allowed: Callable[[Entry], bool]) -> Match | None:
        """Returns a record with the call's inputs at a different position, for example after a deploy has reordered a list."""
        if call.fingerprint is None:
            return None
        found = [entry for entry in self._free(call, "fingerprint", call.group, call.fingerprint) if allowed(entry)]
        if call.kind == "sleep":
            found = [entry for entry in found if not self._is_stale(entry)]
        if not found:
            return None
        entry = next((one for one in found if _in(one, call)), found[0])
        twins = self._index["fingerprint", call.group, call.fingerprint]
        if call.kind == "question" and not _in(entry, call) and len({one.notes.get("branch") for one in twins}) > 1:
            if entry.notes.get("position", 0) != call.position:
                return None
            return Match(
                entry,
                f"{call.title} is asked with the same prompt in several branches, so a replay may mix up the answers. Give "
                "each branch its own key=.",
            )
        return self._equal(call, entry)

    def by_position(self, call: Call, allowed: Callable[[Entry], bool]) -> Match | None:
        """Returns the record at the call's position even if its inputs differ, because they may differ only in a timestamp or
        UUID.
        """
        if (
            call.fingerprint is not None
            and call.kind != "sleep"
            and self._free(call, "fingerprint", call.group, call.fingerprint)
        ):
            return None
        if list(call.group) in self._history.notes.get("exact", ()):
            return None
        for entry in self._at_place(call):
            if allowed(entry) and not self._is_stale(entry) and (match := self._changed(call, entry)) is not None:
                return match
        return None

    def misplaced(self, call: Call) -> bool:
        """Returns whether this call's record was wrongly given to an earlier call that only had the same position.

        That happens when a new version of the code inserts a call.
        """
        if call.fingerprint is None or call.kind == "sleep" or list(call.group) in self._history.notes.get("exact", ()):
            return False
        for entry in self._index.get(("fingerprint", call.group, call.fingerprint), ()):
            claimant = self.claims.get(entry.id)
            if claimant is not None and claimant.fingerprint not in (None, call.fingerprint) and entry.has_outcome:
                return True
        return False

    def _free(self, call: Call, *key: Any) -> list[Entry]:
        return [entry for entry in self._index.get(key, ()) if entry.id in self.unclaimed and not self._is_skipped(entry, call)]

    def _is_skipped(self, entry: Entry, call: Call) -> bool:
        """Returns whether the entry belongs to a loop iteration that the resumed function has skipped, so this call must not
        claim it.
        """
        if not self.is_before_checkpoint(entry):
            return False
        if "in_loop" in entry.notes and not call.is_in_loop:
            return True
        if call.kind == "sleep":  # Sleeping again is less harmful than skipping a sleep.
            return bool(self._skipping) or ("in_loop" in entry.notes and not self._repeats_rounds)
        return call.branch in self._skipping and call.outer is None

    def _has_inputs(self, entry: Entry, call: Call) -> bool:
        recorded = entry.notes.get("fingerprint")
        # Match a sleep regardless of its duration, which is often computed from the current time or with jitter. A sleep has no
        # result that could be wrong.
        if call.kind == "sleep":
            return not self._is_stale(entry)
        return recorded == call.fingerprint or call.fingerprint is None or (recorded is None and not call.has_match)

    def _at_place(self, call: Call) -> Iterator[Entry]:
        if call.branch == THREAD and not call.is_keyed and len(self._index.get(("position", call.group, 1), ())) > 0:
            return  # Do not match by position, because calls from several threads get their positions in arbitrary order.
        is_shared = len(self._branches[call.group]) > 1 and len(self._index.get(("position", call.group, 1), ())) > 0
        by_turn = self._free(call, "turn", call.group, call.branch, call.turn)
        if call.is_resumed:
            by_offset = self._free(call, "offset", call.group, call.checkpoint, call.offset)
            yield from (one for one in by_offset if call.kind != "question" or not is_shared or _in(one, call))
            yield from (one for one in by_turn if self.is_before_checkpoint(one))
            return
        yield from (entry for entry in by_turn if "resumed" not in entry.notes)
        # Do not match a question by position alone if several coroutines ask it, or one could get another's answer.
        if call.kind != "question" or not is_shared:
            yield from (one for one in self._free(call, "position", call.group, call.position) if "resumed" not in one.notes)

    def _equal(self, call: Call, entry: Entry) -> Match:
        """Matches a call with a record that has the same inputs.

        The match carries a warning if the task's data has changed since, or if a loop that resumed from a checkpoint makes the
        same call in every iteration.
        """
        if call.kind == "sleep" or not entry.has_outcome:
            return Match(entry)
        if self.is_before_checkpoint(entry):
            is_only_round = (
                call.is_in_loop and call.checkpoint == self._resumed_from() and len(self._checkpoints[call.group,]) == 1
            )
            if is_only_round or len(self._checkpoints[call.group, entry.notes.get("fingerprint")]) > 1:
                return Match(entry, _repeated_across_checkpoints(call))
        if self._has_other_data(entry) and not call.has_match and (call.kind == "question" or any(map(_is_data, call.left_out))):
            doubt = f"{call.title} was recorded before the task's data changed, and may depend on that data"
            return Match(
                entry, f"{doubt}. Pass the values that it depends on as arguments or as match=, or retry the task from that step."
            )
        return Match(entry)

    def _changed(self, call: Call, entry: Entry) -> Match | None:
        """Decides whether a call uses a record whose inputs differ. Returns None if the call should run again instead."""
        has_nothing = entry.status == "open" and entry.id not in self.enclosing
        if call.kind == "sleep" or has_nothing or self._has_inputs(entry, call):
            return Match(entry)
        if self.is_before_checkpoint(entry):
            # A record from before the checkpoint usually belongs to a loop iteration that is now skipped, so the call must run.
            # The exception is a call outside the loop whose inputs differ only in timestamps or UUIDs. It reuses the record.
            is_loop = call.is_in_loop or len(self._checkpoints[call.group,]) > 1
            if is_loop or call.shape is None or call.shape != entry.notes.get("shape"):
                call.may_repeat_effect = not is_loop
                return None
        if call.kind != "effect" and (call.has_match or self._has_other_data(entry)):
            return None
        if call.kind == "question":
            return Match(
                entry,
                f"the prompt of {call.title} has changed since it was asked. Keep the prompt the same in every attempt, or "
                "pass match=.",
            )
        doubt = (
            f"{call.title} was called with different arguments than in the recorded attempt. Take values that vary from "
            "ctx.now(), ctx.uuid() or a step"
        )
        return Match(entry, f"{doubt}, or pass a value that identifies the call as match=.")

    # ---- claims ---------------------------------------------------------------------------------

    def claim(self, call: Call, entry: Entry) -> None:
        call.id, self.claims[entry.id] = entry.id, call
        self.unclaimed.pop(entry.id, None)
        self._has_joined |= "saved" in entry.notes and not self.is_before_checkpoint(entry)
        if self.is_before_checkpoint(entry):
            self._taken_from_before.add((call.group, call.fingerprint))
            self._repeats_rounds |= "in_loop" in entry.notes
        elif call.is_resumed and call.kind != "sleep" and call.outer is None:
            self._skipping.add(call.branch)
        self.note_superseded(call)

    def create(self, call: Call) -> str:
        """Assigns a new id to a call that has no record. Returns a warning message if the replay may be wrong, or an empty
        string.
        """
        n = call.position
        if self._is_used(StepId(call.name, call.key, n)):
            n = max(n, self._next_n.get(call.group, 0))
            while self._is_used(StepId(call.name, call.key, n)):
                n += 1
            self._next_n[call.group] = n
        call.id = StepId(call.name, call.key, n)
        self.claims[call.id] = call
        self.note_superseded(call)
        if not call.is_resumed or call.outer is not None or call.kind == "sleep":
            return ""
        self._skipping.add(call.branch)
        return _repeated_across_checkpoints(call) if (call.group, call.fingerprint) in self._taken_from_before else ""

    def release_inside(self, step: Call) -> list[Entry]:
        """Releases the claims on the entries nested in a step that is about to be retried, and returns those entries."""
        released = []
        for identity, call in list(self.claims.items()):
            if call.is_inside(step):
                del self.claims[identity]
                if (entry := self._history.entries.get(identity)) is not None:
                    self.add(entry)
                    released.append(entry)
        return released

    def identity_of(self, step: Call) -> str:
        """Returns `Context.step_identity`. A step that continues an entry with nested records keeps the inputs of that entry."""
        entry = self._history.entries.get(step.id) if step.id is not None and step.id in self.enclosing else None
        fingerprint = step.fingerprint if entry is None else entry.notes.get("fingerprint")
        return blake2b(ascii((step.group, fingerprint, step.twins)).encode(), digest_size=16).hexdigest()

    def _is_used(self, identity: StepId) -> bool:
        return identity in self.claims or identity in self._history.entries

    def note_superseded(self, call: Call) -> None:
        """If the call's `match=` value has changed, stops expecting the replay to repeat its old record or any later record."""
        if call.has_match or list(call.group) in self._history.notes.get("exact", ()):
            for entry in self._index.get(("turn", call.group, call.branch, call.turn), ()):
                if entry.id in self.unclaimed and not self._has_inputs(entry, call):
                    earlier = self._superseded_from
                    self._superseded_from = entry.called_after if earlier is None else min(earlier, entry.called_after)

    # ---- records that no call has claimed -------------------------------------------------------

    def is_before_checkpoint(self, entry: Entry) -> bool:
        """Whether the entry was recorded before the checkpoint from which the function resumed, and so may be skipped."""
        resumed_from = self._resumed_from()
        if resumed_from is None or not entry.kind or entry.parent is not None or entry.notes.get("checkpoint") == resumed_from:
            return False
        return entry.called_after <= self._first_call_after.get(resumed_from, entry.called_after)

    @functools.cached_property
    def checkpoint_order(self) -> int:
        """The journal position of the last outcome before the checkpoint that the function has resumed from.

        New calls are ordered after this position, even though the resumed function never received that outcome.
        """
        earlier = [entry for entry in self._history.entries.values() if self.is_before_checkpoint(entry)]
        return max((entry.called_after for entry in earlier), default=0)

    def is_hidden(self, entry: Entry) -> bool:
        """Whether the entry lies inside a step whose function does not run again."""
        while entry.parent is not None and (outer := self._history.entries.get(entry.parent)) is not None:
            if outer.has_outcome or outer.cancelled_after is not None:
                return True
            if outer.id in self.unclaimed and not self.is_expected(outer):
                return True
            entry = outer
        return False

    def is_expected(self, entry: Entry) -> bool:
        """Returns whether a function that takes the same path as before must make the call for this entry."""
        if "optional" in entry.notes:
            return False
        if not entry.kind or entry.is_reopened or self._has_other_data(entry) or self._is_stale(entry):
            return False
        if self._superseded_from is not None and entry.called_after >= self._superseded_from:
            return False
        return not (self.is_before_checkpoint(entry) or self.is_hidden(entry))

    def unreached(self) -> list[Entry]:
        """Returns the recorded entries that this attempt should have reached but has not."""
        left = [entry for entry in self.unclaimed.values() if entry.kind != "sleep" and self.is_expected(entry)]
        return sorted(left, key=lambda entry: (entry.called_after, entry.number))

    def is_ahead_of_resumption(self, entry: Entry) -> bool:
        """Returns whether the entry was recorded after a checkpoint was saved, and the replay has not reached that point yet.

        Until it does, the function may make calls that have no record, such as a setup step that `forget_steps` has deleted. Such
        calls do not mean that the replay has diverged.
        """
        return "saved" in entry.notes and not self._has_joined

    def _has_other_data(self, entry: Entry) -> bool:
        return bool(entry.notes.get("data_version", 0) != self._history.data_version)

    def _is_stale(self, entry: Entry) -> bool:
        """Returns whether the entry is outdated, because it followed from the error of a step that now runs again."""
        stale = self._history.notes.get("stale")
        return stale is not None and entry.number <= stale["until_number"] and entry.called_after in stale["called_after"]


def _in(entry: Entry, call: Call) -> bool:
    """Whether the entry was recorded in the call's branch."""
    return bool(entry.notes.get("branch", "") == call.branch)


def _is_data(value: Any) -> bool:
    kind = type(value)
    return kind is dict or hasattr(kind, "__dataclass_fields__") or hasattr(kind, "model_fields")


def _repeated_across_checkpoints(call: Call) -> str:
    return (
        f"{call.title} is called with the same inputs before and after a checkpoint, so a replay cannot tell which "
        "iteration a record belongs to. Pass the iteration number as key= or to ctx.scope, or save the checkpoint with "
        "forget_steps=True."
    )

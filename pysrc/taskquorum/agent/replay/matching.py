"""Decides which recorded entry belongs to a call. Records are matched by arguments first, and by position as a fallback.

This module does no I/O. If it cannot decide whether a difference is harmless, it returns the record that earlier releases would
have used, together with a warning message (a "doubt").
"""

from __future__ import annotations

import functools
from collections import defaultdict
from collections.abc import Callable, Container, Iterator, Mapping
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from taskquorum.agent.replay.call import NOW, THREAD, DurableCall
from taskquorum.agent.replay.history import Entry, Group, History, StepId
from taskquorum.agent.replay.legacy import matching as legacy
from taskquorum.agent.step_inputs.digests import ANY, BRANCH, differing, shown
from taskquorum.agent.step_inputs.fingerprint import Stable

type _Inputs = frozenset[tuple[str, str]]
_NOTHING: Final = (b"null", "None")
"""The result and the error message of a call that has returned None."""


class Match(NamedTuple):
    entry: Entry
    doubt: str = ""
    """A message that explains why the record may be the wrong one and how to fix that. Empty if the match is certain."""
    is_by_gist: bool = False


class Difference(NamedTuple):
    """How a call differs from a record with its fingerprint."""

    text: str
    is_certain: bool = True
    """False if an input could not be compared, so that the call may be the same."""


class Matcher:
    """Holds the entries of earlier attempts, and tracks which calls of this attempt have claimed them."""

    def __init__(
        self, history: History, checkpoint: Callable[[], str | None], origins: Container[str], is_live: Callable[[str], bool]
    ) -> None:
        """`checkpoint` returns the digest of the checkpoint from which the function has resumed, or None. `origins` holds the
        `Lineage.origin` of every branch that has started, and `is_live` returns whether the branch with a name is running.
        """
        self._origins = origins
        self._is_live = is_live
        self.has_old_branches = False
        """True if branch names come from a release in which `asyncio.wait_for` on Python 3.11 started a branch."""
        self._by_stable: dict[tuple[Group, str], dict[str, Stable]] = {}
        """The recorded fingerprints that have each stable digest."""
        self._by_gist: defaultdict[tuple[Group, str], set[str | None]] = defaultdict(set)
        self.is_last_chance = False
        """True when the replay has stopped waiting for calls. A record is then no longer kept for another branch."""
        self.claims: dict[StepId, DurableCall] = {}
        self.unclaimed: dict[StepId, Entry] = {}
        self.enclosing: set[StepId | None] = set()
        """The ids of the steps that contain nested entries."""
        self._history = history
        self._resumed_from = checkpoint
        self._index: defaultdict[tuple[Any, ...], list[Entry]] = defaultdict(list)
        self._branches: defaultdict[Group, set[str]] = defaultdict(set)
        self._checkpoints: defaultdict[tuple[Any, ...], set[str | None]] = defaultdict(set)
        self._first_call_after: dict[str | None, int] = {}
        self._skipping: set[str] = set()
        """The coroutines that have resumed from the checkpoint, and so will not repeat the calls that were recorded before it."""
        self._taken_from_before: set[tuple[Group, str | None]] = set()
        self._spoken_for: set[Any] = set()
        """The records at the places of waiting calls, and the inputs of waiting calls that go by their digests."""
        self._taken_despite: dict[tuple[Any, ...], bool] = {}
        """The inputs of the records that were given to calls with other inputs, and whether they had an outcome."""
        self._outcomes: dict[tuple[Group, str | None], defaultdict[_Inputs, set[tuple[bytes, str]]]] = {}
        """The results and error messages of the recorded calls, by their fingerprint and their digests."""
        self._has_joined = self._repeats_rounds = False
        self._superseded_from: int | None = None
        self._next_n: dict[Group, int] = {}
        for entry in sorted(history.entries.values(), key=lambda one: one.id.n) if history.entries else ():
            self.add(entry)

    def release(self, history: History) -> None:
        """Forgets all entries and calls, and continues with an empty `history`."""
        self._history = history
        self.claims = {}
        self.unclaimed = {}
        self._spoken_for = set()
        self._outcomes = {}
        self._index.clear()

    def add(self, entry: Entry) -> None:
        self.unclaimed[entry.id] = entry
        if entry.is_legacy:
            return
        self.enclosing.add(entry.parent)
        group = entry.group
        notes = entry.notes
        branch = notes.get("branch", "")
        fingerprint = notes.get("fingerprint")
        checkpoint = notes.get("checkpoint")
        for key in (
            ("turn", group, branch, notes.get("turn", 0)),
            ("position", group, notes.get("position", 0)),
            ("offset", group, checkpoint, notes.get("offset", 0)),
            ("fingerprint", group, fingerprint),
            _by_inputs(group, fingerprint, notes.get("inputs", {})),
            *([("site", group, notes["site"])] if "site" in notes else ()),
            *((flag, group, fingerprint) for flag in ("timed", "ambiguous", "woken") if flag in notes),
        ):
            if entry not in self._index[key][-1:]:
                self._index[key].append(entry)
        if fingerprint is not None:
            stable = Stable(*(notes.get("stable") or [fingerprint]))
            self._by_stable.setdefault((group, stable.digest), {})[fingerprint] = stable
        if "gist" in notes:
            self._by_gist[group, notes["gist"]].add(fingerprint)
        self._branches[group].add(branch)
        self.has_old_branches |= legacy.has_old_branch(entry)
        self._checkpoints[group,].add(checkpoint)
        self._checkpoints[group, fingerprint].add(checkpoint)
        self._first_call_after[checkpoint] = min(entry.called_after, self._first_call_after.get(checkpoint, entry.called_after))

    # ---- finding a call's record ----------------------------------------------------------------

    def recorded_fingerprint(self, group: Group, fingerprint: str, stable: Stable | None) -> str:
        """Returns the fingerprint that the same inputs had before an upgrade, or else `fingerprint` itself."""
        if not self._by_stable or self._index.get(("fingerprint", group, fingerprint)):
            return fingerprint
        stable = stable or Stable(fingerprint)
        found = list(self._by_stable.get((group, stable.digest), {}).items())
        return next((recorded for recorded, other in found if stable.fits(other)), fingerprint)

    def at_own_place(self, call: DurableCall) -> Match | None:
        """Returns the record that has both the same inputs and the same position as the call, or None if there is none."""
        self._branches[call.group].add(call.branch)
        if not self.unclaimed and call.outer is None:
            return None
        if (old := legacy.at_position(call, self.unclaimed)) is not None:
            return Match(old)
        own = self._own(call)
        may_move = self._goes_by_digests(call)
        for entry in own:
            if not may_move or not differing(call.inputs, entry.notes):
                return self._equal(call, entry)
        # A record with other digests is taken later, when the other branches have had the chance to claim it.
        self._spoken_for.update(own[:1])
        if may_move:
            self._spoken_for.add(_key_of(call))
        return None

    def _own(self, call: DurableCall) -> list[Entry]:
        by_turn = self._free(call, "turn", call.group, call.branch, call.turn)
        candidates = by_turn
        if self.has_old_branches and ("woken", call.group, call.fingerprint) not in self._index:
            others = (entry for entry in self._free(call, "position", call.group, call.position) if entry not in by_turn)
            candidates = [entry for entry in others if legacy.fits_despite_branch(entry, call, self._is_live)] + by_turn
        if call.is_resumed:
            by_offset = [one for one in self._free(call, "offset", call.group, call.checkpoint, call.offset) if _in(one, call)]
            earlier = [one for one in by_turn if self.is_before_checkpoint(one)]
            candidates = [*by_offset, *earlier] if call.kind == "sleep" else [*earlier, *by_offset]
        return [entry for entry in candidates if self._has_inputs(entry, call)]

    def by_inputs(self, call: DurableCall, allowed: Callable[[Entry], bool]) -> Match | None:
        """Returns a record with the call's inputs at a different position, for example after a deploy has reordered a list."""
        exact = self._goes_by_digests(call) and bool(self._free(call, *_key_of(call)))
        found = self._free(call, "fingerprint", call.group, call.fingerprint) if call.fingerprint is not None or exact else []
        if exact:
            found = [entry for entry in found if not differing(call.inputs, entry.notes)]
        elif self._spoken_for:
            own = [entry for entry in self._own(call) if entry in self._spoken_for][:1]
            found = own or [entry for entry in found if entry not in self._spoken_for]
        found = [entry for entry in found if allowed(entry)]
        if call.kind == "sleep":
            found = [entry for entry in found if not self._is_stale(entry)]
        if not found:
            return None
        entry = next((one for one in found if _in(one, call)), found[0])
        twins = self._index["fingerprint", call.group, call.fingerprint]
        is_foreign_question = call.kind == "question" and not exact and not _in(entry, call)
        if is_foreign_question and len({one.notes.get("branch") for one in twins}) > 1:
            if entry.notes.get("position", 0) != call.position:
                return None
            return Match(
                entry,
                f"{call.title} is asked with the same prompt in several branches, so a replay may mix up the answers. Give "
                "each branch its own key=, and retry the task from the first of those questions.",
            )
        return self._equal(call, entry)

    def by_position(self, call: DurableCall, allowed: Callable[[Entry], bool]) -> Match | None:
        """Returns the record at the call's position even if its inputs differ, because they may differ only in a timestamp or
        UUID.
        """
        has_inputs = call.fingerprint is not None and call.kind != "sleep"
        if has_inputs and self._free(call, "fingerprint", call.group, call.fingerprint):
            return None
        has_record_of_branch = BRANCH in call.inputs and self._free(call, *_key_of(call))
        if has_record_of_branch or self._ignores_position(call):
            return None
        for entry in self._at_place(call):
            if allowed(entry) and not self._is_stale(entry) and (match := self._changed(call, entry)) is not None:
                return match
        return None

    def misplaced(self, call: DurableCall) -> bool:
        """Returns whether this call's record was wrongly given to an earlier call that only had the same position.

        That happens when a new version of the code inserts a call.
        """
        if call.fingerprint is None or call.kind == "sleep" or self._ignores_position(call):
            return False
        for entry in self._index.get(("fingerprint", call.group, call.fingerprint), ()):
            claimant = self.claims.get(entry.id)
            if claimant is not None and claimant.fingerprint not in (None, call.fingerprint) and entry.has_outcome:
                return True
        return False

    def _goes_by_digests(self, call: DurableCall) -> bool:
        """Returns whether a record with equal digests is a better choice than the record at the call's place.

        A step whose order is reproducible keeps its place, because its inputs may differ harmlessly, as with servers that are
        used in turn. An effect does not, because it would otherwise happen twice.
        """
        has_no_order = call.is_timed or BRANCH in call.inputs or ("timed", call.group, call.fingerprint) in self._index
        return bool(call.inputs) and (has_no_order or call.kind == "effect" or self._needs_equal_inputs(call))

    def _ignores_position(self, call: DurableCall) -> bool:
        return list(call.group) in self._history.notes.get("exact", ())

    def _needs_equal_inputs(self, call: DurableCall) -> bool:
        return call.name in self._history.notes.get("equal_inputs", ())

    def was_given_away(self, call: DurableCall) -> bool:
        """Returns whether the only record with this call's digests was given to an earlier call whose digests differ."""
        had_outcome = self._taken_despite.get(_key_of(call)) if self._taken_despite else None
        call.may_repeat_effect |= had_outcome is False
        return bool(had_outcome) and self._goes_by_digests(call) and not self._free(call, *_key_of(call))

    def difference(self, call: DurableCall, entry: Entry) -> Difference | None:
        twins = self._index.get(("fingerprint", call.group, call.fingerprint), ())
        function = call.work and call.work.function
        names = differing(call.inputs, entry.notes)
        # A coroutine's arguments matter only if a sibling has made the same call.
        if names := [name for name in names if name != BRANCH or any(not _in(one, call) and one is not entry for one in twins)]:
            return Difference(f"{shown(names, function)} is different now")
        has_other_data = self._has_other_data(entry)
        before = entry.notes.get("traits", {})
        if has_other_data and (partial := call.traits.get("partial") or before.get("partial")):
            return Difference(
                f"the task's data has changed and {shown([partial], function)} cannot be compared", is_certain=False
            )
        changed = {name for name, mark in call.traits.items() if before.get(name, mark) != mark}
        # A deploy may rename a function, so its name counts only if the data or the code chooses among several.
        if "function" in changed and (has_other_data or len({one.notes.get("traits", {}).get("function") for one in twins}) > 1):
            return Difference("it calls another function now")
        if "order" in changed and entry.result.startswith(b"["):
            return Difference("a set or dictionary among its inputs has another order now")
        own, recorded = (set(traits.get("defaults", "").split()) for traits in (call.traits, before))
        return None if own <= recorded or recorded <= own else Difference("a default value in one of its inputs is different now")

    def with_other_inputs(self, call: DurableCall) -> Entry | None:
        """Returns the record at the place of an unmatched call, unless something besides the inputs explains the mismatch."""
        for entry in self._free(call, "turn", call.group, call.branch, call.turn):
            is_outdated = entry.is_reopened or self._has_other_data(entry) or self._is_stale(entry)
            if not is_outdated and not self.is_before_checkpoint(entry) and "optional" not in entry.notes:
                return entry
        return None

    def is_edited_by_deploy(self, call: DurableCall, entry: Entry) -> bool:
        """Returns whether another version recorded a model call, and no call with other settings had the same conversation."""
        is_unique = len(self._by_gist[entry.group, entry.notes["gist"]]) == 1
        return is_unique and entry.notes.get("version", "") != call.extra_notes["version"]

    def has_other_site(self, call: DurableCall, entry: Entry) -> bool:
        """Returns whether a record from before the checkpoint was made by another line, which the function may now skip."""
        return call.site is not None and entry.notes.get("site", call.site) != call.site and self.is_before_checkpoint(entry)

    def has_checkpoint(self, digest: str) -> bool:
        return digest in self._first_call_after

    def spans_checkpoints(self, group: Group) -> bool:
        return len(self._checkpoints[group,]) > 1

    def may_swap_results(self, call: DurableCall) -> bool:
        """Returns whether an earlier attempt made this call from branches without a fixed order, and got different outcomes."""
        return ("ambiguous", call.group, call.fingerprint) in self._index and len(self._outcomes_of_twins(call)) > 1

    def has_twin_with_result(self, call: DurableCall) -> bool:
        """Returns whether an earlier attempt has recorded an outcome other than None for an identical call."""
        return bool(self._outcomes_of_twins(call) - {_NOTHING})

    def _outcomes_of_twins(self, call: DurableCall) -> set[tuple[bytes, str]]:
        key = call.group, call.fingerprint
        if key not in self._outcomes:
            by_inputs = self._outcomes[key] = defaultdict(set)
            for entry in self._index.get(("fingerprint", *key), ()):
                # A record without an outcome has nothing that another call could get by mistake.
                outcome = (entry.result, str(entry.error and entry.error["message"])) if entry.has_outcome else _NOTHING
                by_inputs[_without_branch(entry.notes.get("inputs", {}))].add(outcome)
        return self._outcomes[key][_without_branch(call.inputs)]

    def _free(self, call: DurableCall, *key: Any) -> list[Entry]:
        return [entry for entry in self._index.get(key, ()) if entry.id in self.unclaimed and not self._is_skipped(entry, call)]

    def _is_skipped(self, entry: Entry, call: DurableCall) -> bool:
        """Returns whether the entry belongs to another call, or to a loop iteration that the resumed function has skipped."""
        is_of_sibling = BRANCH in call.inputs and entry.origin != call.inputs[BRANCH] and entry.origin in self._origins
        if is_of_sibling and not self.is_last_chance:
            return True  # The record belongs to a sibling that has started in another order.
        if call.kind == "question" and entry.has_outcome and self._has_other_data(entry) and not call.extra_notes.get("matched"):
            return True  # The person has answered for other data (invariants.md: answer-fits-its-data).
        if call.name == NOW and self._is_stale(entry):
            return True
        is_exact = self._needs_equal_inputs(call) or (call.kind == "step" and self._has_other_data(entry))
        if self._spoken_for and not is_exact:
            is_exact = _by_inputs(entry.group, call.fingerprint, entry.notes.get("inputs", {})) in self._spoken_for
        if is_exact and entry.notes.get("fingerprint") == call.fingerprint and differing(call.inputs, entry.notes):
            return True
        if not self.is_before_checkpoint(entry) or _is_same_effect(entry, call):
            return False
        if "in_loop" in entry.notes and not call.is_in_loop:
            return True
        if call.kind == "sleep":  # Sleeping again is less harmful than skipping a sleep.
            return bool(self._skipping) or ("in_loop" in entry.notes and not self._repeats_rounds)
        # Waits for a signal look the same in every round of a loop, because they have no inputs. Once a round has made new calls,
        # treat a wait that another branch has recorded as part of an earlier round.
        is_new_round = "in_loop" in entry.notes and bool(self._skipping) and not self._repeats_rounds
        if call.kind == "signal" and is_new_round and not _in(entry, call):
            return True
        return call.branch in self._skipping and call.outer is None

    def _has_inputs(self, entry: Entry, call: DurableCall) -> bool:
        recorded = entry.notes.get("fingerprint")
        # Match a sleep regardless of its duration, which is often computed from the current time or with jitter. A sleep has no
        # result that could be wrong.
        if call.kind == "sleep":
            return not self._is_stale(entry)
        return recorded == call.fingerprint or call.fingerprint is None or (recorded is None and not call.has_match)

    def _at_place(self, call: DurableCall) -> Iterator[Entry]:
        is_repeated = bool(self._index.get(("position", call.group, 1)))
        if is_repeated and call.branch == THREAD and not call.is_keyed:
            return  # Do not match by position, because calls from several threads get their positions in arbitrary order.
        is_shared = is_repeated and len(self._branches[call.group]) > 1
        by_turn = self._free(call, "turn", call.group, call.branch, call.turn)
        if call.is_resumed:
            by_offset = self._free(call, "offset", call.group, call.checkpoint, call.offset)
            yield from (one for one in by_offset if call.kind != "question" or not is_shared or _in(one, call))
            yield from (one for one in by_turn if self.is_before_checkpoint(one))
            yield from (one for one in self._free(call, "site", call.group, call.site) if _is_same_effect(one, call))
            return
        yield from (entry for entry in by_turn if "resumed" not in entry.notes)
        # Do not match a question by position alone if several coroutines ask it, or one could get another's answer.
        if call.kind != "question" or not is_shared:
            yield from (one for one in self._free(call, "position", call.group, call.position) if "resumed" not in one.notes)

    def _equal(self, call: DurableCall, entry: Entry) -> Match:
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
                return Match(entry, repeated_across_checkpoints(call))
        has_data = any(map(_is_data, call.left_out))
        if self._has_other_data(entry) and not call.has_match and has_data:
            doubt = f"{call.title} was recorded before the task's data changed, and may depend on that data"
            return Match(entry, f"{doubt}. Retry the task from that step. If it does not, add match=None to the call and retry.")
        return Match(entry)

    def _changed(self, call: DurableCall, entry: Entry) -> Match | None:
        """Decides whether a call uses a record whose inputs differ. Returns None if the call should run again instead."""
        has_nothing = entry.status == "open" and entry.id not in self.enclosing
        if call.kind == "sleep" or has_nothing or self._has_inputs(entry, call):
            return Match(entry)
        if self.is_before_checkpoint(entry) and not _is_same_effect(entry, call):
            # A record from before the checkpoint usually belongs to a loop iteration that is now skipped, so the call must run.
            # The exception is a call outside the loop whose inputs differ only in timestamps or UUIDs. It reuses the record.
            is_loop = call.is_in_loop or self.spans_checkpoints(call.group)
            if is_loop or call.shape is None or call.shape != entry.notes.get("shape"):
                return None
        if entry.map_size:
            return Match(entry)  # The map compares the lists itself, and keeps the children that they share.
        if call.kind != "effect" and (call.has_match or self._has_other_data(entry)):
            return None
        # An effect has refused its arguments, and an operator has since changed what they came from.
        is_corrected = entry.notes.get("failure") == "known" and (entry.is_rewound or self._has_other_data(entry))
        if is_corrected and not entry.has_outcome and entry.id not in self.enclosing:
            return None
        if "gist" in entry.notes and entry.notes["gist"] == call.extra_notes.get("gist"):
            return Match(entry, is_by_gist=True)
        if call.kind == "question":
            return Match(
                entry,
                f"the prompt of {call.title} has changed since it was asked. To ask again, pass the value that is approved "
                "as match=, and retry the task.",
            )
        return Match(entry, _other_arguments(call, entry))

    # ---- claims ---------------------------------------------------------------------------------

    def claim(self, call: DurableCall, entry: Entry) -> None:
        call.id = entry.id
        self.claims[entry.id] = call
        self.unclaimed.pop(entry.id, None)
        if entry.status != "open" and entry.notes.get("fingerprint") == call.fingerprint and differing(call.inputs, entry.notes):
            self._taken_despite[_by_inputs(entry.group, call.fingerprint, entry.notes["inputs"])] = entry.has_outcome
        self._has_joined |= "saved" in entry.notes and not self.is_before_checkpoint(entry)
        if self.is_before_checkpoint(entry):
            self._taken_from_before.add((call.group, call.fingerprint))
            self._repeats_rounds |= "in_loop" in entry.notes
        elif call.is_resumed and call.kind != "sleep" and call.outer is None:
            self._skipping.add(call.branch)
        self.note_superseded(call)

    def create(self, call: DurableCall) -> str:
        """Assigns a new id to a call that has no record. Returns a warning message if the replay may be wrong, or an empty
        string.
        """
        step = StepId(call.name, call.key, n := call.position)
        if self._is_used(step):
            n = max(n, self._next_n.get(call.group, 0))
            while self._is_used(step := StepId(call.name, call.key, n)):
                n += 1
            self._next_n[call.group] = n
        call.id = step
        self.claims[step] = call
        if self.unclaimed:
            self.note_superseded(call)
        if not call.is_resumed or call.outer is not None or call.kind == "sleep":
            return ""
        self._skipping.add(call.branch)
        return repeated_across_checkpoints(call) if (call.group, call.fingerprint) in self._taken_from_before else ""

    def release_inside(self, step: DurableCall) -> list[Entry]:
        """Releases the claims on the entries nested in a step that is about to be retried, and returns those entries."""
        released = []
        for identity, call in list(self.claims.items()):
            # Keep the step's `ctx.timeout` records matched to their old calls. The step's retry then cannot reuse them, and
            # starts a new timeout.
            if call.is_inside(step) and not call.is_time_limit:
                del self.claims[identity]
                if (entry := self._history.entries.get(identity)) is not None:
                    self.add(entry)
                    released.append(entry)
        return released

    def identity_of(self, step: DurableCall) -> str:
        """Returns `Context.step_identity`. A step that continues an entry with nested records keeps the inputs of that entry."""
        entry = self._history.entries.get(step.id) if step.id is not None and step.id in self.enclosing else None
        fingerprint = step.fingerprint if entry is None else entry.notes.get("fingerprint")
        return blake2b(ascii((step.group, fingerprint, step.twins)).encode(), digest_size=16).hexdigest()

    def _is_used(self, identity: StepId) -> bool:
        return identity in self.claims or identity in self._history.entries

    def note_superseded(self, call: DurableCall) -> None:
        """If the call's `match=` value has changed, stops expecting the replay to repeat its old record or any later record."""
        if call.has_match or self._ignores_position(call):
            for entry in self._index.get(("turn", call.group, call.branch, call.turn), ()):
                if entry.id in self.unclaimed and not self._has_inputs(entry, call):
                    earlier = self._superseded_from
                    self._superseded_from = entry.called_after if earlier is None else min(earlier, entry.called_after)

    # ---- records that no call has claimed -------------------------------------------------------

    def is_before_checkpoint(self, entry: Entry) -> bool:
        """Whether the entry was recorded before the checkpoint from which the function resumed, and so may be skipped."""
        resumed_from = self._resumed_from()
        if resumed_from is None or entry.is_legacy or entry.parent is not None or entry.notes.get("checkpoint") == resumed_from:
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
        """Whether the entry lies inside a step whose function may not run again."""
        while entry.parent is not None and (outer := self._history.entries.get(entry.parent)) is not None:
            if outer.has_outcome or outer.cancelled_after is not None:
                return True
            if outer.id in self.claims and self.claims[outer.id].is_in_doubt:
                return True
            if outer.id in self.unclaimed and not self.is_expected(outer):
                return True
            entry = outer
        return False

    def is_expected(self, entry: Entry) -> bool:
        """Returns whether a function that takes the same path as before must make the call for this entry."""
        if "optional" in entry.notes:
            return False
        if "resumed" in entry.notes and not self._history.has_checkpoint:
            return False  # A retry has discarded the checkpoint from which the function had resumed.
        if entry.is_legacy or entry.is_reopened or self._has_other_data(entry) or self._is_stale(entry):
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


def _is_same_effect(entry: Entry, call: DurableCall) -> bool:
    return call.kind == "effect" and call.site is not None and call.site == entry.notes.get("site")


def _other_arguments(call: DurableCall, entry: Entry) -> str:
    names = [name for name in differing(call.inputs, {"inputs": entry.notes.get("inputs")}) if name != BRANCH]
    unknown = [name for name, digest in call.inputs.items() if digest == ANY]
    function = call.work and call.work.function
    which = ""
    if names or unknown:
        which = f": {shown(names, function)}" if names else f": probably {shown(unknown, function)}"
    alternative = "submit a new task to make the new call" if call.kind == "effect" else "retry it from that step"
    return (
        f"{call.title} was called with different arguments than in the recorded attempt{which}. If the difference is "
        "harmless, add match=None to the call and retry the task, which then gets the recorded result without making the "
        f"call. Otherwise restore the earlier arguments and retry the task, or {alternative}. New code should take varying "
        "values from ctx.now(), ctx.uuid() or a step, sort sets, and not pass caches. After a deploy, give your agents a version."
    )


def _by_inputs(group: Group, fingerprint: str | None, inputs: Mapping[str, str]) -> tuple[Any, ...]:
    return "inputs", group, fingerprint, frozenset(inputs.items())


def _without_branch(inputs: Mapping[str, str]) -> _Inputs:
    return frozenset(item for item in inputs.items() if item[0] != BRANCH)


def _key_of(call: DurableCall) -> tuple[Any, ...]:
    return _by_inputs(call.group, call.fingerprint, call.inputs)


def _in(entry: Entry, call: DurableCall) -> bool:
    """Whether the entry was recorded in the call's branch."""
    return bool(entry.notes.get("branch", "") == call.branch)


def _is_data(value: Any) -> bool:
    kind = type(value)
    return kind is dict or hasattr(kind, "__dataclass_fields__") or hasattr(kind, "model_fields")


def repeated_across_checkpoints(call: DurableCall) -> str:
    return (
        f"{call.title} is called with the same inputs before and after a checkpoint, so a replay cannot tell which "
        "iteration a record belongs to. Pass the iteration number as key= or to ctx.scope, or save the checkpoint with "
        "forget_steps=True. Then retry the task from that step."
    )

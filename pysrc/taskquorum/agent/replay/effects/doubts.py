"""Detects effects that may already have happened. `verify` or a person must then decide whether the effect is called.

An effect is in doubt in any of four cases (invariants.md: effect-needs-decision): its start was recorded but its outcome was not;
it retries a failed call; an earlier call with the same name and keys has an unknown outcome; or it may repeat a record that no
call has claimed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import Any, Final, NamedTuple
from zlib import crc32

from taskquorum.agent.replay.call import DurableCall, Stage
from taskquorum.agent.replay.effects import forgotten, identical
from taskquorum.agent.replay.effects.comparison import Repetition
from taskquorum.agent.replay.effects.hidden import HiddenCalls
from taskquorum.agent.replay.effects.kept import KeptEffects
from taskquorum.agent.replay.effects.outline import digest_of, inputs_of, mark_of
from taskquorum.agent.replay.history import Entry, StepId
from taskquorum.agent.replay.ledger import Ledger
from taskquorum.agent.replay.records import Doubt, Notes, TaskNotes
from taskquorum.agent.runtime.interpreter import may_repeat_first_call
from taskquorum.agent.step_errors import failures
from taskquorum.agent.step_inputs.digests import BRANCH

NOT_DONE: Final = object()
FORGOTTEN_MAX: Final = 64
"""Maximum number of unknown outcomes that are remembered after `forget_steps` has deleted their records. The newest are kept."""


class _Likeness(IntEnum):
    """How much a call looks like the retry of an earlier one."""

    NAME = 0
    BRANCH = 1
    INPUTS = 2


class _Ended(NamedTuple):
    """A call of an effect that has ended or was interrupted.

    `keys`, `inputs` and `branch` are the three digests from `identity`. `mark` is a digest that identifies this particular call.
    """

    keys: str
    inputs: str
    branch: str
    mark: str
    id: StepId | None
    """The id of the call's record in the journal, or None if `forget_steps` has deleted that record."""

    def likeness(self, call: DurableCall) -> _Likeness:
        _, inputs, branch = call.extra_notes["effect"]
        return _Likeness.INPUTS if inputs == self.inputs else _Likeness(branch == self.branch)


def distrusts_false(doubt: Doubt, call: DurableCall) -> bool:
    """Returns whether a person must be asked even though `verify` has returned False.

    That is the case if the work has started again and the earlier call's arguments may differ, so that `verify` could miss it.
    """
    if doubt != "restart":
        return doubt == "unverifiable"
    if call.earlier is None:
        return call.has_own_key or "repeats" in call.extra_notes
    return inputs_of(call.earlier.notes) != inputs_of(call.notes())


def identity(call: DurableCall) -> list[str]:
    """Returns three digests that are used to recognize a repeated effect: of its name and keys, of its inputs, and of its branch.

    The first includes the keys of enclosing steps, but not their names or positions. It omits the key of an enclosing tool call,
    because that key is the call's id, which changes when the model repeats the call. The second is equal for calls with the same
    name, `key=` and inputs, even in different `ctx.scope` blocks.
    """
    keys = [call.own_key]
    branches = [call.branch]
    outer = call.outer
    while outer is not None:
        keys += [outer.own_key] if outer.own_key and not outer.is_tool else []
        branches.append(outer.branch)
        outer = outer.outer
    named = digest_of(call.name, *filter(None, keys))
    inputs = call.name, call.unscoped_key or named, call.fingerprint, [one for one in call.inputs.items() if one[0] != BRANCH]
    return [named, digest_of(inputs), digest_of(*filter(None, branches))]


class Doubts:
    """Tracks the effects that may already have happened, and the later calls that may repeat them. `verify` or a person decides
    whether such a call runs.
    """

    def __init__(self, ledger: Ledger, restarted: Sequence[Mapping[str, Any]]) -> None:
        """`restarted` is the assignment's `effects_in_doubt`: the effects of work that the cluster has discarded and now runs
        again.
        """
        self._journal = ledger.journal
        self._history = history = ledger.history
        self._matcher = matcher = ledger.matcher
        self._restarted = restarted
        self.hidden = HiddenCalls(history, matcher)
        self._kept = KeptEffects(history, matcher)
        self._records: dict[str, Entry] = {}
        """The records of effects, by the marks with which later calls refer to them."""
        self._ended: defaultdict[str, dict[str, _Ended]] = defaultdict(dict)
        """An index of the effect calls that have ended. A call can be looked up by the digest of its name and `key=`, or by the
        digest of its inputs. Each inner dict is keyed by `_Ended.mark`, the call's unique id.
        """
        self._followers: defaultdict[str, dict[StepId | None, int]] = defaultdict(dict)
        """For each ended effect call, the later calls that may be retrying it, as `{ended.mark: {later call's id: _Likeness}}`.
        """
        for keys, inputs, branch, mark, settled in history.notes.get("unknown_outcomes", ()):
            self._add(_Ended(keys, inputs, branch, mark, None))
            self._followers[mark][None] = settled
        for entry in history.entries.values():
            if entry.kind == "effect":
                self._records[mark_of(entry)] = entry
            if "effect" in entry.notes:
                self._add(_ended(entry.id, entry.notes))
            if "follows" in entry.notes:
                self._followers[entry.notes["follows"][0]][entry.id] = entry.notes["follows"][1]

    def on_claimed(self, call: DurableCall, entry: Entry) -> None:
        if "follows" in entry.notes:
            call.extra_notes["follows"] = entry.notes["follows"]
        if "repeats" in entry.notes:
            call.extra_notes["repeats"] = entry.notes["repeats"]
        if "doubt" in entry.notes and entry.status == "open":
            call.extra_notes["doubt"] = entry.notes["doubt"]
        if entry.is_reopened and call.outer is not None:
            call.outer.extra_notes["claims_kept"] = True
        if notes := self._kept.identical.claim(call, entry):
            self._journal.note(**notes)

    def on_created(self, call: DurableCall) -> None:
        """Compares a new effect with the records that no call has claimed, and notes a doubt if it may repeat one."""
        if (kept := self._kept.repeated_by(call)) is not None:
            _note_repetition(call, "restart", kept)
        elif (found := self.hidden.repeated_by(call)) is not None:
            can_verify = found.entry is not None or found.shared == "inputs"
            if not (can_verify and self._is_restarted(call)):
                _note_repetition(call, "checkpoint" if can_verify else "unverifiable", found)

    def for_child(self) -> list[dict[str, str]]:
        """Returns the kept effects that are in doubt for a new child."""
        return self._kept.identical.in_doubt_for_child()

    def on_ended(self, call: DurableCall) -> None:
        if call.id is None or (entry := self._history.entries.get(call.id)) is None:
            return
        self._records[mark_of(entry)] = entry
        # Older releases did not record which call retried an unknown outcome. If such a release has recorded the next call with
        # this name and key, treat that call as the retry, and do not track this outcome.
        following = self._history.entries.get(call.id._replace(n=call.id.n + 1))
        if following is None or following.status == "open" or "effect" in following.notes:
            self._add(_ended(call.id, entry.notes if "effect" in entry.notes else call.extra_notes))

    def of(self, call: DurableCall) -> Doubt | None:
        """Returns why an effect that is about to start needs a decision, or None if it does not."""
        assert call.id is not None
        entry = self._history.entries.get(call.id)
        if entry is not None and entry.status == "begun":
            return None if self._stopped_at_first_wait(call, entry) else "lost"
        earlier = None if "follows" in call.extra_notes else self._follow_unknown_outcome(call)
        failed = next(filter(self._has_failed, call.predecessors), None)
        if link := call.extra_notes.get("repeats") or call.extra_notes.get("follows"):
            call.earlier = self._records.get(link[0])
        elif failed is not None and failed.id is not None:
            call.earlier = self._history.entries[failed.id]
        if "doubt" in call.extra_notes:
            return call.extra_notes["doubt"]
        is_restarted = self._is_restarted(call)
        if call.may_repeat_effect and not is_restarted:
            return "checkpoint"
        if earlier is not None or failed is not None:
            return "lost" if call.has_own_key and not call.has_match else "repeat"
        return "restart" if is_restarted else None

    def _is_restarted(self, call: DurableCall) -> bool:
        return any(_is_listed(call, effect) for effect in self._restarted)

    def notes_to_keep(self) -> TaskNotes:
        """Returns the notes to store with the task, so that effects with unknown outcomes stay in doubt after `forget_steps`."""
        ended = {one.mark: one for calls in self._ended.values() for one in calls.values() if self._is_unknown(one)}
        oldest_first = sorted(ended.values(), key=lambda one: one.id is not None)
        kept = [[*one[:4], settled] for one in oldest_first if (settled := self._settled(one)) < _Likeness.INPUTS]
        notes = self.hidden.notes_to_keep()
        notes.update(self._kept.notes_to_keep())
        if kept:
            notes["unknown_outcomes"] = kept[-FORGOTTEN_MAX:]
        return forgotten.with_digests(notes, list(self._kept.identical.unclaimed()))

    def _add(self, ended: _Ended) -> None:
        self._ended[ended.keys][ended.mark] = self._ended[ended.inputs][ended.mark] = ended

    def _follow_unknown_outcome(self, call: DurableCall) -> _Ended | None:
        """Returns the earlier call with an unknown outcome that `call` may be retrying, and records the link in `call`'s notes.

        Normally, `verify` or a person checks only the first possible retry. A later call is checked too if it resembles the
        original more closely (see `_Likeness`), because the first may have been an unrelated call from a concurrent branch.
        """
        keys, inputs, _ = call.extra_notes["effect"]
        found = []
        for group, closest in ((keys, _Likeness.BRANCH), (inputs, _Likeness.INPUTS)):
            for one in list(self._ended.get(group, {}).values()):
                if not self._is_unknown(one) or (settled := self._settled(one)) >= closest:
                    del self._ended[group][one.mark]
                elif settled < one.likeness(call) and self._has_ended_before(one, call):
                    found.append(one)
        earlier = max(found, key=lambda one: (one.likeness(call), -len(self._followers[one.mark])), default=None)
        if earlier is not None:
            self._followers[earlier.mark][call.id] = likeness = int(earlier.likeness(call))
            call.extra_notes["follows"] = [earlier.mark, likeness]
        return earlier

    def _settled(self, ended: _Ended) -> int:
        """Returns the highest `_Likeness` among the possible retries of `ended` that `verify` or a person has already checked.

        Returns -1 if no retry has been checked.
        """
        entries = self._history.entries
        followers = self._followers.get(ended.mark, {}).items()
        decided = (likeness for id_, likeness in followers if id_ is None or (id_ in entries and entries[id_].status != "open"))
        return max(decided, default=-1)

    def _is_unknown(self, ended: _Ended) -> bool:
        if ended.id is None:
            return True
        entry = self._history.entries[ended.id]
        call = self._matcher.claims.get(ended.id)
        if entry.status in ("open", "completed"):
            return entry.status == "completed" and entry.cancelled_after is not None
        failure = entry.notes.get("failure") or (call.extra_notes.get("failure") if call else None)
        if failure is None:  # The note is missing if the call was interrupted, or if an older release recorded its error.
            return entry.status == "begun" or _is_raised(entry)
        return failure == "unknown"

    def _has_ended_before(self, ended: _Ended, call: DurableCall) -> bool:
        if ended.id is None or (earlier := self._matcher.claims.get(ended.id)) is None:
            return True
        entry = self._history.entries[ended.id]
        return earlier.stage is Stage.OVER and (entry.cancelled_after is not None or entry.order <= call.called_after)

    def _has_failed(self, call: DurableCall) -> bool:
        return call.id in self._history.entries and _is_raised(self._history.entries[call.id])

    def _stopped_at_first_wait(self, call: DurableCall, effect: Entry) -> bool:
        """Returns whether the effect's function began with a question, and its attempt ended before the answer came."""
        inner = [one for one in self._history.entries.values() if one.parent == effect.id]
        if len(inner) != 1 or "opens_effect" not in inner[0].notes or inner[0].cancelled_after is not None:
            return False
        code = getattr(call.work and call.work.function, "__code__", None)
        if code is not None and may_repeat_first_call(code):
            return False  # Release 0.8.0 also wrote the note for a question in a loop.
        return inner[0].status == "asked" or (inner[0].status == "completed" and inner[0].epoch > effect.epoch)


def _note_repetition(call: DurableCall, doubt: Doubt, earlier: Repetition) -> None:
    call.extra_notes["doubt"] = doubt
    call.extra_notes["repeats"] = ["" if earlier.entry is None else mark_of(earlier.entry), earlier.shared]


def _ended(id_: StepId, notes: Notes) -> _Ended:
    keys, inputs, branch = notes["effect"]
    return _Ended(keys, inputs, branch, digest_of(*id_, notes.get("start_ms")), id_)


def _is_raised(entry: Entry) -> bool:
    return entry.error is not None and entry.error["code"].startswith(failures.RAISED)


def _is_listed(call: DurableCall, effect: Mapping[str, Any]) -> bool:
    has_name = effect.get("name", call.name) == call.name
    has_key = effect.get("key", call.key) in (call.key, call.own_key)
    if "key_marks" in effect:
        has_key = any(crc32(key.encode(errors="surrogatepass")) in effect["key_marks"] for key in (call.key, call.own_key))
    return has_name and has_key and identical.has_digest(call, effect.get("digest", ""))

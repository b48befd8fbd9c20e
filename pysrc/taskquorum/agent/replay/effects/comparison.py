"""The rule for a call without a record: it may repeat an earlier call that has the same key, the same inputs or the same line."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

from taskquorum.agent.replay.effects.outline import Outline, Place
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.records import Shared


class EarlierCall(NamedTuple):
    outline: Outline
    entry: Entry | None = None
    """The call's record, or None if `forget_steps` has deleted it."""


class Repetition(NamedTuple):
    """An earlier call that a new call may repeat."""

    entry: Entry | None
    """The earlier call's record, or None if `forget_steps` has deleted it."""
    shared: Shared | None
    """What the two calls have in common, or None if that is only their name."""


class EarlierCalls:
    """An index of earlier calls that have the same name."""

    def __init__(self, calls: Iterable[EarlierCall] = ()) -> None:
        self._by_key: defaultdict[str, deque[EarlierCall]] = defaultdict(deque)
        self._by_inputs: defaultdict[str, deque[EarlierCall]] = defaultdict(deque)
        self._by_place: defaultdict[Place, deque[EarlierCall]] = defaultdict(deque)
        for earlier in calls:
            self.add(earlier)

    def add(self, earlier: EarlierCall) -> None:
        keys, inputs, place, _ = earlier.outline
        for key in keys:
            self._by_key[key].append(earlier)
        self._by_inputs[inputs].append(earlier)
        if place is not None:
            self._by_place[place].append(earlier)

    def find(self, call: Outline, counts: Callable[[Entry, Shared], bool] | None = None) -> Repetition | None:
        """Returns the earlier call that resembles this one most. A record that `counts` rejects is not offered again."""
        searches: list[tuple[Shared, deque[EarlierCall] | None]] = [("key", self._by_key.get(key)) for key in call.keys]
        searches.append(("inputs", self._by_inputs.get(call.inputs)))
        searches += [("line", calls) for place, calls in self._by_place.items() if call.may_be_from(place)]
        for shared, calls in searches:
            while calls:
                entry = calls[0].entry
                if entry is None or counts is None or counts(entry, shared):
                    return Repetition(entry, shared)
                calls.popleft()
        return None

"""The rule for an effect that may repeat a record which no call has claimed: both have the same inputs, key or line."""

from __future__ import annotations

import functools
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable
from types import CodeType, FrameType
from typing import Final, NamedTuple

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.records import Notes, Shared
from taskquorum.agent.step_inputs.digests import BRANCH, short_digest

GLUE_PACKAGES: Final = ("taskquorum", "asyncio", "contextlib")
"""The packages whose frames do not count as the place of a call."""
ENTRY_POINTS: Final = ("Branch.send", "AttemptState.run_as_main_thread")
"""The functions of the SDK that call the user's code."""


class Resemblance(NamedTuple):
    """A record that a call may repeat, and what the two have in common."""

    entry: Entry
    shared: Shared


class Place(NamedTuple):
    """Where a call was made: its notes `site` and `line`, each empty if it is unknown."""

    site: str
    line: str

    def may_equal(self, other: Place) -> bool:
        if self.line and other.line:
            function, _, layout = self.line.split(":")
            other_function, _, other_layout = other.line.split(":")
            if function == other_function and layout != other_layout:
                return True  # A deploy has moved the function's lines, so their numbers cannot be compared.
        if not any(self) or not any(other):
            return True
        if self.site or other.site:
            return self.site == other.site
        return self.line == other.line


class SimilarRecords:
    """An index of the records of one effect, by inputs, key and line."""

    def __init__(self, *, compares_callers: bool) -> None:
        """With `compares_callers`, a line in a helper function counts as another line for each line that calls the helper."""
        self._compares_callers = compares_callers
        self._by_inputs: defaultdict[Hashable, list[Entry]] = defaultdict(list)
        self._by_key: defaultdict[str, list[Entry]] = defaultdict(list)
        self._by_place: defaultdict[Place, list[Entry]] = defaultdict(list)

    def add(self, entry: Entry) -> None:
        self._by_inputs[inputs_of(entry.notes)].append(entry)
        # Earlier releases did not note a call's own key, so their records are found by the key that includes the scopes.
        self._by_key[entry.notes.get("own_key", entry.id.key)].append(entry)
        self._by_place[self._place(entry.notes)].append(entry)

    def find(self, call: DurableCall, counts: Callable[[Resemblance], bool]) -> Resemblance | None:
        """Returns the record that resembles the call most. A record that `counts` rejects is not offered again."""
        notes = call.notes()
        place = self._place(notes)
        keys = [notes["own_key"], call.key] if "own_key" in notes else []
        searches: list[tuple[Shared, list[Entry]]] = [("key", self._by_key.get(key, [])) for key in keys]
        searches.append(("inputs", self._by_inputs.get(inputs_of(notes), [])))
        searches += [("line", entries) for other, entries in self._by_place.items() if place.may_equal(other)]
        for shared, entries in searches:
            while entries:
                found = Resemblance(entries[0], shared)
                if counts(found):
                    return found
                del entries[0]
        return None

    def _place(self, notes: Notes) -> Place:
        place = place_of(notes)
        return place if self._compares_callers else place._replace(site="")


def place_of(notes: Notes) -> Place:
    return Place(notes.get("site") or "", notes.get("line", ""))


def inputs_of(notes: Notes) -> Hashable:
    """Returns a value that is equal for two calls with the same inputs."""
    digests = frozenset((name, digest) for name, digest in notes.get("inputs", {}).items() if name != BRANCH)
    return notes.get("fingerprint"), digests


def line_of(frames: Iterable[FrameType]) -> str:
    """Returns the note `line` for the call with these frames, innermost first. It is empty if only the SDK made the call."""
    own = []
    for frame in frames:
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package == "taskquorum" and frame.f_code.co_qualname in ENTRY_POINTS:
            break
        if package not in GLUE_PACKAGES:
            own.append(frame)
    if not own:
        return ""
    code = own[0].f_code
    offset = own[0].f_lineno - code.co_firstlineno
    return f"{digest_of(code.co_qualname)}:{offset}:{_length(code)}.{_length(own[-1].f_code)}"


def digest_of(*parts: object) -> str:
    return short_digest(ascii(parts).encode())


def mark_of(entry: Entry) -> str:
    """Returns a digest by which the notes of a later call refer to this record."""
    return digest_of(*entry.id, entry.notes.get("start_ms"))


@functools.lru_cache(maxsize=1_024)
def _length(code: CodeType) -> int:
    return max(line or 0 for _, _, line in code.co_lines()) - code.co_firstlineno

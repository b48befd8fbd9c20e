"""Describes a call by the parts in which a repetition may resemble it."""

from __future__ import annotations

import functools
from collections.abc import Iterable
from types import CodeType, FrameType
from typing import Final, NamedTuple

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.history import Entry
from taskquorum.agent.replay.legacy.comprehensions import former_names
from taskquorum.agent.replay.records import Notes
from taskquorum.agent.step_inputs.digests import BRANCH, short_digest

GLUE_PACKAGES: Final = ("taskquorum", "asyncio", "contextlib")
"""The packages whose frames do not count as the place of a call."""
ENTRY_POINTS: Final = ("Branch.send", "AttemptState.run_as_main_thread")
"""The functions of the SDK that call the user's code."""


class Outline(NamedTuple):
    """The key, inputs and place of a call. A part is empty if the call lacks it, or if it was not stored."""

    keys: tuple[str, ...] = ()
    """The stored forms of the call's key."""
    inputs: str = ""
    place: Place | None = None
    function: str = ""
    """The qualified name of the calling function. Only a live call has it."""

    @classmethod
    def of_call(cls, call: DurableCall) -> Outline:
        notes = call.notes()
        keys = (notes["own_key"], call.key) if "own_key" in notes else ()
        return cls(keys, inputs_of(notes), place_of(notes), call.caller_name)

    @classmethod
    def of_record(cls, entry: Entry) -> Outline:
        # Earlier releases did not note a call's own key, so their records are found by the key that includes the scopes.
        key = entry.notes.get("own_key", entry.id.key)
        return cls((key,), inputs_of(entry.notes), place_of(entry.notes))

    def may_be_from(self, place: Place) -> bool:
        """Returns whether this live call may come from the place of an earlier one."""
        assert self.place is not None
        return self.place.may_equal(place) or place.line.partition(":")[0] in _former_digests(self.function)

    def without_callers(self) -> Outline:
        """Returns an outline in which a line of a helper function is the same place, whichever line has called the helper."""
        return self._replace(place=self.place and self.place._replace(site=""))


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


def place_of(notes: Notes) -> Place:
    return Place(notes.get("site") or "", notes.get("line", ""))


def inputs_of(notes: Notes) -> str:
    """Returns a digest that is equal for two calls with the same inputs."""
    digests = sorted(item for item in notes.get("inputs", {}).items() if item[0] != BRANCH)
    return digest_of(notes.get("fingerprint"), digests)


def digest_of_call(notes: Notes) -> str:
    """Returns a digest that is equal for two calls with the same `key=` and the same inputs."""
    return digest_of(notes.get("own_key"), notes.get("bound") or inputs_of(notes))


def digests_of_call(notes: Notes) -> list[str]:
    """Returns the values that `digest_of_call` can have for an identical call. A record of release 0.8.0 has no note `bound`."""
    return list(dict.fromkeys([digest_of_call(notes), digest_of(notes.get("own_key"), inputs_of(notes))]))


def caller_of(frames: Iterable[FrameType]) -> tuple[str, str]:
    """Returns the calling function's name and the note `line` for the call with these frames, innermost first.

    Both are empty if only the SDK made the call.
    """
    own = []
    for frame in frames:
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if package == "taskquorum" and frame.f_code.co_qualname in ENTRY_POINTS:
            break
        if package not in GLUE_PACKAGES:
            own.append(frame)
    if not own:
        return "", ""
    code = own[0].f_code
    offset = own[0].f_lineno - code.co_firstlineno
    return code.co_qualname, f"{digest_of(code.co_qualname)}:{offset}:{_length(code)}.{_length(own[-1].f_code)}"


def digest_of(*parts: object) -> str:
    return short_digest(ascii(parts).encode())


def mark_of(entry: Entry) -> str:
    """Returns a digest by which the notes of a later call refer to this record."""
    return digest_of(*entry.id, entry.notes.get("start_ms"))


@functools.lru_cache(maxsize=64)
def _former_digests(function: str) -> frozenset[str]:
    return frozenset(map(digest_of, former_names(function)))


@functools.lru_cache(maxsize=1_024)
def _length(code: CodeType) -> int:
    return max(line or 0 for _, _, line in code.co_lines()) - code.co_firstlineno

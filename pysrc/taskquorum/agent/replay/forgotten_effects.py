"""Keeps digests of the effects and children that `forget_steps` deletes, by which a later attempt recognises those calls."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.history import Entry, Group
from taskquorum.agent.replay.records import Notes, Shared, TaskNotes
from taskquorum.agent.replay.resemblance import Place, digest_of, place_of
from taskquorum.agent.step_inputs.digests import short_digest

MARKS_MAX: Final = 128
"""Maximum number of digests of deleted records that the task's notes keep."""
KEYS_MAX: Final = 48
"""Maximum number of keys of deleted effects that the task's notes keep."""
PLACES_MAX: Final = 24
"""Maximum number of lines of deleted effects that the task's notes keep."""


def includes(kept: TaskNotes, call: DurableCall) -> bool:
    """Returns whether a deleted record had the call's name, and the function may be repeating the work that contained it."""
    if "forgotten" not in kept or call.extra_notes["saved"]:
        return False
    return not set(_marks(call.group, call.notes())).isdisjoint(kept["forgotten"])


def shared_with(kept: TaskNotes, call: DurableCall) -> Shared | None:
    """Returns what an effect for which `includes` is true has in common with a deleted record, besides its name."""
    notes = call.notes()
    if _marks(call.group, notes)[-1] in kept["forgotten"]:
        return "inputs"
    if call.has_own_key:
        is_listed = digest_of(call.name, notes["own_key"]) in kept.get("forgotten_keys", ())
        if is_listed or digest_of(*call.group) in kept["forgotten"]:
            return "key"
    if digest_of(call.name, call.site) in kept["forgotten"]:
        return "line"
    places = kept.get("forgotten_places", {}).get(_mark(call.name))
    if places is None:
        return "line" if call.site is None else None
    return "line" if any(place_of(notes).may_equal(Place(*place)) for place in places) else None


def notes_to_keep(kept: TaskNotes, deleted: list[Entry]) -> TaskNotes:
    """Returns the task's notes about deleted records, with the records in `deleted` added."""
    found = [_marks(entry.group, entry.notes) for entry in deleted]
    of_places = [mark for marks in found for mark in marks[:-1]]
    of_inputs = [marks[-1] for marks in found if marks]
    marks = _oldest_and_newest([*kept.get("forgotten", ()), *of_places, *of_inputs], MARKS_MAX)
    if not marks:
        return {}
    effects = [entry for entry in deleted if entry.kind == "effect" and "in_loop" not in entry.notes]
    keys = [digest_of(entry.id.name, entry.notes["own_key"]) for entry in effects if "own_key" in entry.notes]
    return {
        "forgotten": marks,
        "forgotten_keys": _oldest_and_newest([*kept.get("forgotten_keys", ()), *keys], KEYS_MAX),
        "forgotten_places": _places(kept, effects),
    }


def _places(kept: TaskNotes, effects: list[Entry]) -> dict[str, list[list[str]]]:
    """Returns the places of the deleted effects by name. A name is left out unless all of its places are known."""
    places = {name: list(known) for name, known in kept.get("forgotten_places", {}).items()}
    for entry in effects:
        name = _mark(entry.id.name)
        was_left_out = name not in places and name in kept.get("forgotten", ())
        place = list(place_of(entry.notes))
        if not was_left_out and place not in places.setdefault(name, []):
            places[name].append(place)
    count = sum(map(len, places.values()))
    while count > PLACES_MAX:
        count -= len(places.popitem()[1])
    return places


def _oldest_and_newest(marks: Iterable[str], count_max: int) -> list[str]:
    """The oldest marks belong to the function's setup, and the newest to the current round."""
    distinct = list(dict.fromkeys(marks))
    del distinct[count_max // 2 : -count_max // 2]
    return distinct


def _marks(group: Group, notes: Notes) -> list[str]:
    """Returns digests that a repetition of a call may share with it. The last one stands for exactly the same inputs."""
    same_inputs = group, notes.get("fingerprint"), sorted(notes.get("inputs", {}).items())
    marks: list[object] = [group, (group[0], notes["site"]), same_inputs] if "site" in notes else [group[0], same_inputs]
    if "in_loop" in notes:
        marks = [same_inputs] if "in_outer_loop" in notes else []
    return [_mark(one) for one in marks]


def _mark(value: object) -> str:
    return short_digest(ascii(value).encode())

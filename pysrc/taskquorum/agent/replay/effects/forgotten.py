"""Writes digests of the effects and children that `forget_steps` deletes to the task's notes, and reads them as outlines."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

import orjson

from taskquorum.agent.replay.call import DurableCall
from taskquorum.agent.replay.effects.comparison import EarlierCall
from taskquorum.agent.replay.effects.identical import ANY_CALL, ANY_NAME
from taskquorum.agent.replay.effects.outline import Outline, Place, digest_of, inputs_of, place_of
from taskquorum.agent.replay.history import Entry, Group
from taskquorum.agent.replay.records import Notes, TaskNotes
from taskquorum.agent.step_inputs.digests import short_digest

MARKS_MAX: Final = 128
"""Maximum number of digests of deleted records that the task's notes keep."""
KEYS_MAX: Final = 48
"""Maximum number of keys of deleted effects that the task's notes keep."""
PLACES_MAX: Final = 24
"""Maximum number of lines of deleted effects that the task's notes keep."""
KEPT_MAX: Final = 16
"""Maximum number of outlines of kept effects that the task's notes keep."""
DIGESTS_MAX: Final = 128
"""Maximum number of digests of kept effects that the task's notes keep."""
NOTES_BYTES_MAX: Final = 6 << 10
"""Those digests may fill the notes up to this size. The cluster allows 8 KiB, and later attempts add notes of their own."""
COUNTS_BYTES_MAX: Final = 512
"""Maximum size of the names of further kept effects. Beyond it, an effect with any name needs a decision."""


def with_digests(notes: TaskNotes, kept: list[tuple[str, str]]) -> TaskNotes:
    """Adds the names and digests of kept effects to the notes. The effects that do not fit are counted by name."""
    digests: dict[str, list[str]] = {}
    counts = Counter[str]()
    fitting = 0
    for name, digest in kept:
        has_room = fitting < DIGESTS_MAX and len(orjson.dumps([notes, digests, name, digest])) <= NOTES_BYTES_MAX
        if digest != ANY_CALL and has_room:
            digests.setdefault(name, []).append(digest)
            fitting += 1
        else:
            counts[name] += 1
    if len(orjson.dumps(counts)) > COUNTS_BYTES_MAX:
        counts = Counter({ANY_NAME: counts.total()})
    larger = notes.copy()
    if digests:
        larger["kept_digests"] = digests
    if counts:
        larger["kept_counts"] = dict(counts)
    return larger


def notes_of_kept(kept: list[Entry]) -> TaskNotes:
    """Returns the notes with the outlines of effects that a retry or fork has kept."""
    outlines = [
        [digest_of(entry.id.name), entry.notes.get("own_key", ""), inputs_of(entry.notes), entry.notes.get("line", "")]
        for entry in kept[:KEPT_MAX]
    ]
    return {"forgotten_kept": outlines} if outlines else {}


def kept_namesakes(notes: TaskNotes, name: str) -> list[EarlierCall]:
    """Returns the effects with this name from `notes_of_kept`."""
    return [
        EarlierCall(Outline((key,), inputs, Place("", line)))
        for name_digest, key, inputs, line in notes.get("forgotten_kept", ())
        if name_digest == digest_of(name)
    ]


def includes(kept: TaskNotes, call: DurableCall) -> bool:
    """Returns whether a deleted record had the call's name, and the function may be repeating the work that contained it."""
    if "forgotten" not in kept or call.extra_notes["saved"]:
        return False
    return not set(_marks(call.group, call.notes())).isdisjoint(kept["forgotten"])


def namesakes(kept: TaskNotes, call: DurableCall) -> list[EarlierCall]:
    """Returns what is known about the deleted effects with the name of a call for which `includes` is true.

    The notes have separate digests for inputs, keys and places, so each outline has only one of those parts. A digest cannot be
    read, only tested against the call's own.
    """
    notes = call.notes()
    own = Outline.of_call(call)
    marks = kept["forgotten"]
    if _marks(call.group, notes)[-1] in marks:
        return [EarlierCall(Outline(inputs=own.inputs))]
    if call.has_own_key:
        is_listed = digest_of(call.name, notes["own_key"]) in kept.get("forgotten_keys", ())
        if is_listed or digest_of(*call.group) in marks:
            return [EarlierCall(Outline(keys=own.keys))]
    places = kept.get("forgotten_places", {}).get(_mark(call.name))
    is_place_unknown = places is None and call.site is None
    if is_place_unknown or digest_of(call.name, call.site) in marks:
        return [EarlierCall(Outline(place=own.place))]
    return [EarlierCall(Outline(place=Place(*place))) for place in places or ()]


def has_new_key(kept: TaskNotes, call: DurableCall) -> bool:
    """Returns whether an effect has a `key=` that none of the deleted effects with its name had."""
    keys = kept.get("forgotten_keys")
    if call.kind != "effect" or not call.has_own_key or keys is None or len(keys) >= KEYS_MAX:
        return False
    return digest_of(call.name, call.notes()["own_key"]) not in keys


def notes_of_deleted(kept: TaskNotes, deleted: list[Entry]) -> TaskNotes:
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

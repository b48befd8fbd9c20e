"""Finds the parts of a value that its JSON copy has lost: the name of a time zone, and the fields of a subclass."""

from __future__ import annotations

import dataclasses
import re
from collections import deque
from collections.abc import Collection, Iterator, Mapping
from datetime import datetime, time
from typing import Any, Final

from taskquorum.common.protocol import JSON_DEPTH_MAX

CODE: Final = "value_changed"
_AWARE_TIME: Final = re.compile(rb':\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d)"')
_LEAVES: Final = frozenset({str, int, float, bool, type(None)})


def between(original: Any, restored: Any, what: str) -> str | None:
    """Describes the first loss in a value that was converted back from JSON, or returns None. `what` names the value."""
    for place, before, after in _pairs(original, restored, "", 0):
        if _has_named_zone(before) and isinstance(after, datetime | time) and not _has_named_zone(after):
            return _lost_zone(what, place, before)
        is_narrowed = type(before) is not type(after) and isinstance(before, type(after)) and _fields(after) is not None
        if is_narrowed and (lost := [name for name in _fields(before) or () if name not in (_fields(after) or ())]):
            kind = type(before).__name__
            base = type(after).__name__
            return (
                f"{_located(what, place)} has changed from {kind} to {base}, and lacks {', '.join(lost):.200}. Name the subclass "
                f"in the type, as in {base} | {kind}."
            )
    return None


def of_json(value: Any, raw: bytes, what: str) -> str | None:
    """Returns a warning about the first time in `value` that has a named zone, such as Europe/Berlin, or None if there is none.

    `raw` is the value's JSON, which does not keep the zone's name.
    """
    if _AWARE_TIME.search(raw) is None:
        return None
    losses = (_lost_zone(what, place, part) for place, part, _ in _pairs(value, value, "", 0) if _has_named_zone(part))
    return next(losses, None)


def has_aware_time(raw: bytes) -> bool:
    """Returns whether JSON may contain a time with a UTC offset."""
    return _AWARE_TIME.search(raw) is not None


def _has_named_zone(value: Any) -> bool:
    """Returns whether the value is a time in a named zone, such as Europe/Berlin.

    The offset of such a zone depends on the date, so its `utcoffset(None)` returns None.
    """
    return isinstance(value, datetime | time) and value.tzinfo is not None and value.tzinfo.utcoffset(None) is None


def _lost_zone(what: str, place: str, moment: datetime | time) -> str:
    if isinstance(moment, time):
        return f"{_located(what, place)} is stored without its time zone {moment.tzinfo!s:.100}. Store the zone's name beside it."
    return (
        f"{_located(what, place)} is stored with a fixed UTC offset instead of the time zone {moment.tzinfo!s:.100}, so adding "
        "days ignores daylight saving time. Store the time in UTC, and call astimezone(zone) where you use it."
    )


def _located(what: str, place: str) -> str:
    return f"{what} at {place:.150}" if place else what


def _fields(value: Any) -> Collection[str] | None:
    """Returns the field names of a dataclass, a Pydantic model or a msgspec struct, and None for any other value."""
    kind = type(value)
    if dataclasses.is_dataclass(kind):
        return [field.name for field in dataclasses.fields(kind)]
    names: Collection[str] | None = getattr(kind, "__struct_fields__", None)
    return getattr(kind, "model_fields", None) if names is None else names


def _pairs(before: Any, after: Any, place: str, depth: int) -> Iterator[tuple[str, Any, Any]]:
    """Walks `before` and `after` together. Yields `(JSON pointer, part of before, part of after)`, skipping plain scalars."""
    if type(before) in _LEAVES or depth > JSON_DEPTH_MAX:
        return
    yield place, before, after
    for name, part, other in _parts(before, after):
        if type(part) not in _LEAVES:
            yield from _pairs(part, other, f"{place}/{name}", depth + 1)


def _parts(before: Any, after: Any) -> Iterator[tuple[object, Any, Any]]:
    if isinstance(before, list | tuple | deque) and isinstance(after, list | tuple | deque):
        yield from zip(range(len(before)), before, after, strict=False)
        return
    if isinstance(before, set | frozenset | Mapping) and isinstance(after, set | frozenset | Mapping):
        restored = {key: key for key in after if type(key) not in _LEAVES}
        yield from ((key, key, restored[key]) for key in before if restored and key in restored)
    members = _members(before)
    others = _members(after)
    yield from ((name, part, others[name]) for name, part in members.items() if name in others)


def _members(value: Any) -> Mapping[Any, Any]:
    if isinstance(value, Mapping):
        return value
    # Skip private fields, because they can refer back to the object and form a cycle.
    names = [name for name in _fields(value) or () if name[:1] != "_"]
    return {name: getattr(value, name, None) for name in names}

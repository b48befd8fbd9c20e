"""Describes an exception as JSON for a failed step's `error.details`. error_rebuilding.py reads the description.

A description has the following fields. Only `classes` is always present.

| Field | Content |
|---|---|
| `classes` | The names of the exception's class and of its bases. |
| `text` | The result of `str()`, unless it equals the exception's only argument. |
| `is_cut` | True if `text` was truncated. |
| `args`, `attributes` | The arguments and the plain attributes. |
| `lost` | The names of the attributes, including `args`, that could not be stored in full. |
| `group` | The message and the members of an exception group. |
| `validation` | The title and the errors of Pydantic's ValidationError. |
| `cause`, `context` | The description of `__cause__`, or else of `__context__`. |

A value that has no JSON type is written as `{"$": type, "value": ...}`.
"""

from __future__ import annotations

import base64
import contextlib
import sys
from collections.abc import Iterator, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from itertools import islice
from math import isfinite
from pathlib import PurePath
from types import MemberDescriptorType
from typing import Any, Final, NamedTuple
from uuid import UUID

import orjson

from taskquorum.agent.step_errors import error_http
from taskquorum.agent.step_errors.error_classes import lineage, name_of
from taskquorum.common import secret_values
from taskquorum.common.json_values import printable

DETAILS_BYTES_MAX: Final = 16 << 10
WHOLE_BYTES_MAX: Final = 8 << 20
CUT: Final = "the end of its long values"
_DEPTH_MAX: Final = 12
"""Maximum nesting depth of a description. Each level needs up to four levels of JSON, and the cluster accepts 64."""
_LOST: Final = object()
_AS_TEXT: Final = (Decimal, UUID, datetime, date, time)


class _Limits(NamedTuple):
    characters: int
    items: int
    causes: int
    depth: int = _DEPTH_MAX


_ATTEMPTS: Final = (
    _Limits(DETAILS_BYTES_MAX, DETAILS_BYTES_MAX, 3),
    _Limits(DETAILS_BYTES_MAX, DETAILS_BYTES_MAX, 0),
    _Limits(6_000, 500, 0),
    _Limits(3_000, 100, 0),
    _Limits(1_000, 30, 0),
    _Limits(200, 10, 0),
    _Limits(100, 5, 0, 4),
    _Limits(60, 3, 0, 2),
)
"""The size limits to try, in order, until an exception's description fits.

Long values are cut first, so short attributes such as an HTTP status are kept.
"""


class _TooLarge(BaseException):
    """Aborts the description of an exception when it has grown too large.

    It derives from `BaseException`, so that the `except Exception` clauses that guard against faulty user objects do not catch
    it.
    """


def describe(error: BaseException) -> dict[str, Any] | None:
    """Returns a description whose JSON has at most `DETAILS_BYTES_MAX` bytes, or None if there is none. Never raises."""
    for limits in _ATTEMPTS:
        with contextlib.suppress(Exception, _TooLarge):
            details = _Writer(limits).error(error, 0, limits.causes)
            if len(orjson.dumps(details)) <= DETAILS_BYTES_MAX:
                return details
    with contextlib.suppress(Exception):
        details = {"classes": lineage(type(error))}
        if len(orjson.dumps(details)) <= DETAILS_BYTES_MAX:
            return details
    return None


def describe_whole(error: BaseException) -> tuple[bytes, list[str]]:
    """Returns a description in which nothing is cut, and a phrase for each part of the error that it lacks. Never raises."""
    with contextlib.suppress(Exception, _TooLarge):
        writer = _Writer(_Limits(WHOLE_BYTES_MAX, WHOLE_BYTES_MAX, 3), WHOLE_BYTES_MAX)
        return orjson.dumps(writer.error(error, 0, 3)), list(dict.fromkeys(writer.lost))
    return b"", [CUT]


def slots(kind: type) -> dict[str, MemberDescriptorType]:
    """Returns the descriptors of attributes stored outside `__dict__`: `__slots__` entries and built-in ones such as `errno`."""
    bases = [base for base in reversed(kind.__mro__) if base not in (BaseException, BaseExceptionGroup)]
    found = {name: one for base in bases for name, one in vars(base).items() if isinstance(one, MemberDescriptorType)}
    found.pop("__weakref__", None)
    return found


def _attributes(error: BaseException) -> Iterator[tuple[str, Any]]:
    for name, slot in slots(type(error)).items():
        with contextlib.suppress(AttributeError):
            value = slot.__get__(error)
            # Skip built-in attributes that are None, such as an unset `errno`. Setting them to None explicitly would change the
            # exception's message.
            if value is not None or slot.__objclass__.__module__ != "builtins":
                yield name, value
    yield from list(vars(error).items())


def _masked_attribute(value: Any) -> Any:
    """Returns the value to record for an attribute that is named like a secret. A container keeps its form."""
    if value is None or isinstance(value, bool):
        return value
    if type(value) in (int, float):
        return type(value)()
    if type(value) in (list, tuple):
        return type(value)("***" for _ in value)
    if type(value) is dict:
        return {name: "***" for name in value if type(name) is str}
    return "***"


def _is_own_class(kind: type) -> bool:
    """Returns False for the errors of libraries, which often hold a connection that no handler of another error looks at."""
    file = str(getattr(sys.modules.get(kind.__module__), "__file__", ""))
    return kind.__module__.partition(".")[0] not in (*sys.stdlib_module_names, "taskquorum") and "-packages" not in file


def _tagged(tag: str, value: Any) -> dict[str, Any]:
    return {"$": tag, "value": value}


class _Writer:
    """Builds the description of an exception within one set of size limits."""

    def __init__(self, limits: _Limits, bytes_max: int = DETAILS_BYTES_MAX) -> None:
        self.lost: list[str] = []
        self._limits = limits
        self._bytes_left = bytes_max
        self._secrets = secret_values.known_secrets()
        self._part: str | None = None
        """The part of the error that is being described, or None if its loss is not reported."""
        self._open: set[int] = set()
        """The ids of the objects that are currently being described, used to detect reference cycles."""
        self._errors: list[BaseException] = []
        """The exceptions that are currently being described, from the outermost to the innermost."""

    def error(self, error: BaseException, depth: int, causes: int, *, is_raised: bool = True) -> dict[str, Any]:
        """Describes one exception. `is_raised` is false for a cause, and for an exception that another one holds as a value."""
        self._part = "one of its arguments" if is_raised else None
        self._open.add(id(error))
        self._errors.append(error)
        details: dict[str, Any] = {"classes": lineage(type(error))}
        self._spend(sum(map(len, details["classes"])))
        with contextlib.suppress(Exception):
            text = str(error)
            if len(error.args) != 1 or type(error.args[0]) is not str or error.args[0] != text:
                details["text"] = self._text(text)
                details |= {"is_cut": True} if len(text) > self._limits.characters else {}
        incomplete = []
        losses = len(self.lost)
        if isinstance(error, BaseExceptionGroup):
            members = [self.error(member, depth + 1, causes, is_raised=is_raised) for member in self._members(error, depth)]
            details["group"] = [self._text(error.message), members]
        else:
            details["args"] = self._items(error.args[: max(self._limits.items, 8)], depth)
            incomplete += ["args"] if len(self.lost) > losses else []
        if type(error).__name__ == "ValidationError" and type(error).__module__.startswith("pydantic_core"):
            details["validation"] = self._validation(error, depth)
        written = {}
        for name, value in islice(_attributes(error), max(self._limits.items, 50)):
            if secret_values.is_secret_attribute(name):
                written[name] = self._value(_masked_attribute(value), depth + 1)
                continue
            public = name.lstrip("_")
            self._part = f"its attribute {public!r}" if is_raised and (name == public or hasattr(type(error), public)) else None
            if not is_raised and name == public and _is_own_class(type(error)):
                self._part = f"the attribute {name!r} of the {type(error).__name__} in it"
            if name == "obj" and isinstance(error, AttributeError):  # Python sets it only to suggest similar names.
                self._part = None
            losses = len(self.lost)
            written[name] = self._member(name, value, depth)
            incomplete += [name] if len(self.lost) > losses else []
        if incomplete:
            details["lost"] = incomplete
        details["attributes"] = {name: value for name, value in written.items() if value is not _LOST}
        is_implicit = error.__cause__ is None and not error.__suppress_context__
        link, cause = ("context", error.__context__) if is_implicit else ("cause", error.__cause__)
        if causes and cause is not None and id(cause) not in self._open and depth < self._limits.depth:
            details[link] = self.error(cause, depth + 1, causes - 1, is_raised=False)
        self._open.discard(id(error))
        self._errors.pop()
        return details

    def _members(self, group: BaseExceptionGroup[Any], depth: int) -> Sequence[BaseException]:
        """Returns the members of an exception group to record.

        If there are too many, at least one exception of each class is kept, so that the same `except*` clauses match in a replay.
        """
        members: Sequence[BaseException] = group.exceptions if depth < self._limits.depth - 1 else list(_leaves(group))
        if len(members) <= self._limits.items:
            return members
        kept = set({type(member): at for at, member in reversed(list(enumerate(members)))}.values())
        kept.update(range(max(0, self._limits.items - len(kept))))
        return [members[at] for at in sorted(kept)]

    def _validation(self, error: Any, depth: int) -> list[Any]:
        return [self._text(error.title), self._items(error.errors(include_url=False)[: self._limits.items], depth)]

    def _spend(self, size: int) -> None:
        self._bytes_left -= size
        if self._bytes_left < 0:
            raise _TooLarge

    def _member(self, name: object, value: Any, depth: int) -> Any:
        if isinstance(value, dict) and isinstance(name, str) and name.lower().endswith("headers"):
            value = error_http.kept_headers(value)
        return self._value(value, depth + 1)

    def _items(self, values: Any, depth: int) -> list[Any]:
        written = (self._value(item, depth + 1) for item in values)
        return [None if item is _LOST else item for item in written]

    def _text(self, text: str) -> Any:
        # Mask credentials before the final truncation, which could otherwise make them unrecognisable to the masking patterns.
        cut = secret_values.without_secrets(text[: self._limits.characters + 2_000], self._secrets)[: self._limits.characters]
        self._spend(len(cut))
        if printable(cut, len(cut)) == cut:
            return cut
        return _tagged("text", base64.b64encode(cut.encode(errors="surrogatepass")).decode())

    def _bytes(self, value: bytes) -> Any:
        cut = value[: self._limits.characters]
        with contextlib.suppress(UnicodeDecodeError):
            return _tagged("utf8", self._text(cut.decode()))
        self._spend(len(cut))
        return _tagged("bytes", base64.b64encode(cut).decode())

    def _value(self, value: Any, depth: int) -> Any:
        """Returns the JSON form of a supported value, or `_LOST` for an unsupported one."""
        self._spend(1)
        if value is None or isinstance(value, bool):
            return value
        if isinstance(value, Enum) and depth <= self._limits.depth:
            return _tagged("enum", [name_of(type(value)), *self._items([value.name, value.value], depth)])
        if isinstance(value, str):
            return self._text(str.__str__(value))
        if isinstance(value, int):
            if value.bit_length() > 4 * self._limits.characters:
                return _LOST
            return int(value) if value.bit_length() < 64 else _tagged("int", hex(value))
        if isinstance(value, float):
            return float(value) if isfinite(value) else _tagged("float", str(float(value)))
        if isinstance(value, bytes | bytearray):
            return self._bytes(bytes(value))
        if type(value) in _AS_TEXT:
            return _tagged(type(value).__name__, str(value))
        if isinstance(value, timedelta):
            return _tagged("timedelta", [value.days, value.seconds, value.microseconds])
        if isinstance(value, PurePath):
            return _tagged("path", self._text(str(value)))
        if self._errors and value is self._errors[-1]:
            return _tagged("self", None)  # Django's ValidationError lists itself in `error_list`.
        if id(value) in self._open:
            return _LOST
        if depth > self._limits.depth:
            return self._lose()
        self._open.add(id(value))
        errors = len(self._errors)
        try:
            return self._composite(value, depth)
        except Exception:  # noqa: BLE001 — Methods of foreign objects run here. The other attributes are still worth recording.
            return self._lose()
        finally:
            self._open.discard(id(value))
            del self._errors[errors:]

    def _composite(self, value: Any, depth: int) -> Any:
        if isinstance(value, BaseException):
            part = self._part
            described = self.error(value, depth, 0, is_raised=False)
            self._part = part
            return _tagged("error", described)
        if error_http.is_headers(value):
            return _tagged("headers", self._dict(error_http.kept_headers(value), depth))
        if isinstance(value, dict):
            return self._dict(value, depth)
        if isinstance(value, list):
            return self._items(value[: self._limits.items], depth)
        if type(value) in (tuple, set, frozenset):  # Named tuples are left out: aiohttp keeps passwords in them.
            return _tagged(type(value).__name__, self._items(islice(value, self._limits.items), depth))
        if (parts := error_http.response_parts(value)) is not None:
            return _tagged("response", dict(zip(parts, self._items(parts.values(), depth), strict=True)))
        if (parts := error_http.request_parts(value)) is not None:
            return _tagged("request", dict(zip(parts, self._items(parts.values(), depth), strict=True)))
        return self._lose()

    def _lose(self) -> object:
        if self._part is not None:
            self.lost.append(self._part)
        return _LOST

    def _dict(self, value: dict[Any, Any], depth: int) -> Any:
        entries = islice(((key, item) for key, item in value.items() if not secret_values.is_secret_key(key)), self._limits.items)
        written = ((self._value(key, depth + 1), self._member(key, item, depth)) for key, item in entries)
        pairs: list[Any] = [[key, None if item is _LOST else item] for key, item in written if key is not _LOST]
        return dict(pairs) if all(type(key) is str and key != "$" for key, _ in pairs) else _tagged("dict", pairs)


def _leaves(group: BaseExceptionGroup[Any]) -> Iterator[BaseException]:
    for member in group.exceptions:
        if isinstance(member, BaseExceptionGroup):
            yield from _leaves(member)
        else:
            yield member

"""Python values as the JSON that the cluster keeps: data of tasks, results, checkpoints, questions, keys.

One rule for all of them:

| value | JSON |
|---|---|
| str, int, float, bool, None, list, tuple, dict | as `json` of the standard library writes them |
| keys that are numbers, bool or None | text, as `json` writes them: `{1: "a"}` is `{"1": "a"}` |
| NaN and infinities | null: JSON has no such numbers |
| Decimal, integers beyond 64 bits | text, because most readers would round the number |
| dates, UUIDs, enums, paths | text (an enum's value) |
| dataclasses, pydantic models, other mappings | objects |
| msgspec structs | as msgspec writes them |
| `Blob` | a reference (docs/blobs.md) |
| sets (sorted), deques, ranges, other sequences, arrays and scalars of numpy | arrays and numbers |

All else is refused with its place: bytes, half of a surrogate pair, more than 64 levels, two keys that are the same text. Nothing
is left out or changed without a word in this table.
"""

from __future__ import annotations

import dataclasses
import inspect
import json
import os
import sys
from collections.abc import Iterator, Mapping, Sequence, Set, ValuesView
from decimal import Decimal
from enum import Enum
from math import isfinite
from typing import Any

import orjson

from taskquorum.common.blob import MEMBER, MEMBER_BYTES, Blob, revived, to_wire
from taskquorum.common.protocol import JSON_DEPTH_MAX, PAYLOAD_BYTES_MAX
from taskquorum.errors import TaskquorumError

_INTEGER_MAX = (1 << 64) - 1
_INTEGER_MIN = -(1 << 63)
_ONE_KIND = bytes.maketrans(b"{}", b"[]")
_NO_BRACKETS = bytes(set(range(256)) - set(b"[]{}"))


class NotJsonError(TaskquorumError, TypeError):
    """A value that JSON cannot hold. `place` is a JSON pointer into it, "" for the whole."""

    def __init__(self, what: str, place: str, reason: str) -> None:
        super().__init__(f"{what} at {place}: {reason}" if place else f"{what}: {reason}")
        self.what = what
        self.place = place
        self.reason = reason


class TooLargeError(TaskquorumError, ValueError):
    """A value whose JSON has more bytes than the cluster keeps."""

    def __init__(self, what: str, size: int, bytes_max: int) -> None:
        super().__init__(f"{what}: {size} bytes as JSON, at most {bytes_max}")
        self.what = what


def encode_bounded(value: Any, what: str, bytes_max: int = PAYLOAD_BYTES_MAX) -> bytes:
    """`encode`, for what one row of the cluster keeps. Raises TooLargeError too."""
    raw = encode(value, what)
    if len(raw) > bytes_max:
        raise TooLargeError(what, len(raw), bytes_max)
    return raw


def encode(value: Any, what: str) -> bytes:
    """The value as JSON. Raises NotJsonError, whose text begins with `what` ("result", "checkpoint") and names the place."""
    try:
        raw = orjson.dumps(value, default=_substitute, option=orjson.OPT_SERIALIZE_NUMPY)
    except TypeError:
        pass  # What orjson does not take may still be taken; if not, the slow way finds its place.
    else:
        if not _may_nest_too_deep(raw):
            return raw
    return orjson.dumps(_plain(value, what, "", 1))


def decode(raw: bytes | str) -> Any:
    """JSON of the cluster. Numbers that no double holds and halves of surrogate pairs, which were taken once, are still read,
    such numbers as Decimal. Raises ValueError for what is no JSON."""
    try:
        value = orjson.loads(raw)
    except orjson.JSONDecodeError:
        value = json.loads(raw, parse_int=_integer, parse_float=_real, parse_constant=_no_json)
    return revived(value) if (MEMBER in raw if isinstance(raw, str) else MEMBER_BYTES in raw) else value


def printable(text: str, characters_max: int) -> str:
    """Text for people (log lines, messages, errors), cut. What the cluster does not keep is made visible: a NUL character is
    shown as `\\x00`, half of a surrogate pair as `\\udc80`."""
    cut = text if len(text) <= characters_max else text[: characters_max - 1] + "…"
    if "\0" in cut:
        cut = cut.replace("\0", "\\x00")
    try:
        cut.encode()
    except UnicodeEncodeError:
        cut = cut.encode(errors="backslashreplace").decode()
    return cut[:characters_max]


def text_of(error: BaseException) -> str:
    """The text of an exception; the name of its class, if its `str()` is empty or raises."""
    try:
        return str(error) or type(error).__name__
    except Exception as broken:  # noqa: BLE001 — `__str__` runs code of the exception's class.
        return f"{type(error).__name__}, whose text cannot be made ({type(broken).__name__})"


def _integer(digits: str) -> int | Decimal:
    try:
        return int(digits)
    except ValueError:  # Python's limit of 4,300 digits.
        return Decimal(digits)


def _real(digits: str) -> float | Decimal:
    number = float(digits)
    return number if isfinite(number) else Decimal(digits)


def _no_json(name: str) -> None:
    raise ValueError(f"{name} is no JSON")


def _may_nest_too_deep(raw: bytes) -> bool:
    """Whether JSON nests too deep; sometimes True for less, when its strings hold brackets. Each round takes the innermost
    level away: a few passes in C instead of a walk over all values."""
    if raw.count(b"[") + raw.count(b"{") <= JSON_DEPTH_MAX:
        return False
    brackets = raw.translate(_ONE_KIND, _NO_BRACKETS)
    for _ in range(JSON_DEPTH_MAX):
        brackets = brackets.replace(b"[]", b"")
        if not brackets:
            return False
    return True


def _substitute(value: Any) -> Any:
    """What stands for a value that is no JSON itself. Raises TypeError that says what to do."""
    if isinstance(value, bytes | bytearray | memoryview):
        raise TypeError("bytes are no text: decode() them, send base64, or use upload_blob")
    if isinstance(value, Blob):
        return to_wire(value)
    if isinstance(value, Decimal):
        return str(value)
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if callable(dump := getattr(value, "model_dump", None)) and not isinstance(value, type):
        return dump(mode="json")
    if hasattr(type(value), "__struct_fields__"):
        return sys.modules["msgspec"].to_builtins(value, enc_hook=_substitute, str_keys=True)
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Set):
        return _sorted(value)
    if isinstance(value, Sequence | ValuesView) or _is_deque(value):
        return list(value)
    if callable(to_list := getattr(value, "tolist", None)) and not isinstance(value, type):
        return to_list()
    if inspect.isawaitable(value):
        raise TypeError(f"{_name(value)} was not awaited")
    if isinstance(value, Iterator):
        raise TypeError(f"{_name(value)} can be read only once: make a list of it")
    raise TypeError(f"{_name(value)} is no JSON value")


def _is_deque(value: Any) -> bool:
    return type(value).__module__ == "collections" and hasattr(value, "__iter__")


def _sorted(values: Set[Any]) -> list[Any]:
    """The same set always gives the same JSON."""
    try:
        return sorted(values)
    except TypeError:
        return sorted(values, key=repr)


def _name(value: Any) -> str:
    kind = type(value)
    return kind.__qualname__ if kind.__module__ in ("builtins", "__main__") else f"{kind.__module__}.{kind.__qualname__}"


def _plain(value: Any, what: str, place: str, depth: int) -> Any:
    """The value made of str, int, float, bool, None, list, dict and fragments of JSON alone."""
    if value is None or value is True or value is False:
        return value
    if isinstance(value, Enum):
        return _plain(value.value, what, place, depth)
    if isinstance(value, str):
        return _text(value, what, place)
    if isinstance(value, int):
        number = int(value)
        return number if _INTEGER_MIN <= number <= _INTEGER_MAX else _digits(number, what, place)
    if isinstance(value, float):
        return float(value)
    if depth > JSON_DEPTH_MAX:
        raise NotJsonError(what, "", f"nests deeper than {JSON_DEPTH_MAX} levels (does it hold itself?)")
    if isinstance(value, dict):
        return _object(value, what, place, depth)
    if isinstance(value, list | tuple):
        return [_plain(item, what, f"{place}/{at}", depth + 1) for at, item in enumerate(value)]
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        fields = [field.name for field in dataclasses.fields(value) if not field.name.startswith("_")]
        return _object({name: getattr(value, name) for name in fields}, what, place, depth)
    try:
        return orjson.Fragment(orjson.dumps(value, option=orjson.OPT_SERIALIZE_NUMPY))
    except TypeError:
        pass
    try:
        instead = _substitute(value)
    except Exception as error:  # Methods of the value's own class run here, and may raise anything.
        raise NotJsonError(what, place, text_of(error)) from error
    # Two classes that stand for each other must come to an end too.
    return _plain(instead, what, place, depth if isinstance(instead, str | dict | list) else depth + 1)


def _object(value: Mapping[Any, Any], what: str, place: str, depth: int) -> dict[str, Any]:
    plain: dict[str, Any] = {}
    for key, item in value.items():
        name = _key(key, what, place)
        if name in plain:
            raise NotJsonError(what, place, f"two of its keys are {name!r} as text")
        plain[name] = _plain(item, what, f"{place}/{name.replace('~', '~0').replace('/', '~1')}", depth + 1)
    return plain


def _key(key: Any, what: str, place: str) -> str:
    """A key as `json` of the standard library writes it; dates, UUIDs, enums, paths and scalars of numpy too."""
    if type(key) is str:
        return _text(key, what, place)
    plain = key if isinstance(key, tuple | frozenset) else _plain(key, what, place, JSON_DEPTH_MAX)
    if isinstance(plain, orjson.Fragment):
        plain = orjson.loads(orjson.dumps(plain))
    if isinstance(plain, str):
        return plain
    if plain is None or isinstance(plain, int | float):
        return json.dumps(plain)
    raise NotJsonError(what, place, f"the key {key!r:.100} is no text")


def _text(text: str, what: str, place: str) -> str:
    try:
        text.encode()
    except UnicodeEncodeError as error:
        at = f"the text holds half of a surrogate pair at character {error.start}"
        raise NotJsonError(what, place, f'{at}: encode(errors="replace") and decode() it') from error
    return str(text)


def _digits(number: int, what: str, place: str) -> str:
    try:
        return str(number)
    except ValueError as error:  # Python's own limit, of 4,300 digits unless it is set otherwise.
        raise NotJsonError(what, place, str(error)) from error

"""Encodes Python values as the JSON that the cluster stores for task data, results, checkpoints, questions and keys.

The same conversions apply to all of them:

| Value | JSON |
|---|---|
| str, int, float, bool, None, list, tuple, dict | The same as with the standard `json` module |
| Keys that are numbers, bool or None | Strings, as with `json`: `{1: "a"}` becomes `{"1": "a"}` |
| NaN and infinities | Rejected, unless the caller supplies a replacement (`wrapped_floats.py`, `agent/runner/results.py`) |
| Decimal, integers beyond 64 bits | Strings, because most JSON parsers would round the number |
| Dates, UUIDs, paths | Strings |
| Enums | The member's value |
| Dataclasses | Objects with their fields and added attributes (see `_Encoder._dataclass` for private fields) |
| Pydantic models, other mappings | Objects |
| msgspec structs | The same as with msgspec |
| `Blob` | A reference (docs/guides/files.md) |
| Sets (sorted), deques, ranges, other sequences, numpy arrays and scalars | Arrays and numbers |

Anything else raises an error that gives the position of the offending value. That includes bytes, lone surrogates, more than 64
levels of nesting, and two keys that become the same string. No value is dropped or changed except as this table describes.
"""

from __future__ import annotations

import dataclasses
import inspect
import json
import os
import sys
from base64 import b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence, Set, ValuesView
from datetime import date, time
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache
from math import isfinite
from typing import Any

import orjson

from taskquorum.common.blob import MEMBER, MEMBER_BYTES, ArrayBytes, Blob, revived, to_wire
from taskquorum.common.non_finite import has_non_finite, with_non_finite_of
from taskquorum.common.protocol import JSON_DEPTH_MAX, PAYLOAD_BYTES_MAX
from taskquorum.errors import TaskquorumError

_INTEGER_MAX = (1 << 64) - 1
_INTEGER_MIN = -(1 << 63)
_ONE_KIND = bytes.maketrans(b"{}", b"[]")
_NO_BRACKETS = bytes(set(range(256)) - set(b"[]{}"))
_OPTIONS = orjson.OPT_SERIALIZE_NUMPY | orjson.OPT_PASSTHROUGH_DATACLASS | orjson.OPT_PASSTHROUGH_DATETIME
"""These options make orjson pass dataclasses and times to this module's encoder.

orjson itself drops private fields, rounds UTC offsets, and writes 0.05 s as 0.5 s.
"""
_NOT_A_TIME = b'"1677-09-21T00:12:43'
"""The start of the string that orjson writes for numpy's NaT with nanosecond resolution."""
_SCALARS = frozenset({int, bool, type(None)})

NonFinite = Callable[[float, str], Any]
"""A function that takes a NaN or an infinity and its JSON pointer, and returns the JSON value to write instead."""


class NotJsonError(TaskquorumError, TypeError):
    """Raised for a value that cannot be encoded as JSON.

    `place` is the JSON pointer of the offending part, or "" for all of it.
    """

    def __init__(self, what: str, place: str, reason: str) -> None:
        super().__init__(f"{what} at {place}: {reason}" if place else f"{what}: {reason}")
        self.what = what
        self.place = place
        self.reason = reason


class TooLargeError(TaskquorumError, ValueError):
    """Raised for a value whose JSON is larger than the cluster accepts."""

    def __init__(self, what: str, size: int, bytes_max: int) -> None:
        super().__init__(
            f"{what}: {size} bytes as JSON, but the limit is {bytes_max}. Make it smaller, or store the large part with "
            "upload_blob()"
        )
        self.what = what


def encode_bounded(value: Any, what: str, bytes_max: int = PAYLOAD_BYTES_MAX) -> bytes:
    """Like `encode`, but also raises TooLargeError if the JSON is longer than `bytes_max`."""
    raw = encode(value, what)
    if len(raw) > bytes_max:
        raise TooLargeError(what, len(raw), bytes_max)
    return raw


def encode(value: Any, what: str, non_finite: NonFinite | None = None, with_hidden: bool = False) -> bytes:
    """Returns the value as JSON.

    Args:
        value: The value to encode.
        what: The name of the value in error messages, such as "result" or "checkpoint".
        non_finite: Returns the replacement for each NaN and infinity. Without it, they are rejected.
        with_hidden: Whether to include private dataclass fields that are hidden from `repr`.

    Raises:
        NotJsonError: A part of the value cannot be encoded. The error says which one.
    """
    if type(value) is str or type(value) in _SCALARS:
        try:
            return orjson.dumps(value)
        except TypeError:
            pass  # The value has a lone surrogate or more than 64 bits.
    return _Encoder(what, non_finite, with_hidden).encode(value)


def encode_each(values: Sequence[Any], what: str) -> list[bytes]:
    """Returns the same as `encode` for each value, but checks all of them at once. Errors name `what` and the value's index."""
    try:
        each = [orjson.dumps(value, None, _OPTIONS) for value in values]
    except TypeError:
        pass
    else:
        if _is_exact(b"".join(each), lambda: has_non_finite(values)):
            return each
    return [encode(value, f"{what} {at}") for at, value in enumerate(values)]


def encode_with_constants(value: Any, what: str) -> bytes:
    """Returns JSON with the constants NaN and Infinity, which Pydantic and `json` read. The cluster does not accept them."""
    return encode(value, what, lambda number, place: orjson.Fragment(json.dumps(number)))


def decode(raw: bytes | str) -> Any:
    """Decodes JSON from the cluster. Raises ValueError if it is invalid.

    Older releases accepted lone surrogates and numbers too large for a float, so both are still decoded, the numbers as Decimal.
    """
    try:
        value = orjson.loads(raw)
    except orjson.JSONDecodeError:
        value = json.loads(raw, parse_int=_integer, parse_float=_real, parse_constant=_no_json)
    return revived(value) if (MEMBER in raw if isinstance(raw, str) else MEMBER_BYTES in raw) else value


def printable(text: str, characters_max: int) -> str:
    """Truncates a log line or message, and escapes the NUL characters and lone surrogates that the cluster cannot store."""
    cut = text if len(text) <= characters_max else text[: characters_max - 1] + "…"
    if "\0" in cut:
        cut = cut.replace("\0", "\\x00")
    try:
        cut.encode()
    except UnicodeEncodeError:
        cut = cut.encode(errors="backslashreplace").decode()
    return cut[:characters_max]


def text_of(error: BaseException) -> str:
    """Returns an exception's message, or the name of its class if `str()` is empty or raises."""
    try:
        return str(error) or type(error).__name__
    except Exception as broken:  # noqa: BLE001 — `__str__` runs code of the exception's class.
        return f"{type(error).__name__} (its __str__ method raised {type(broken).__name__})"


def _integer(digits: str) -> int | Decimal:
    try:
        return int(digits)
    except ValueError:  # By default, Python converts at most 4,300 digits to an int.
        return Decimal(digits)


def _real(digits: str) -> float | Decimal:
    number = float(digits)
    try:
        return number if isfinite(number) else Decimal(digits)
    except ArithmeticError:
        raise ValueError(f"the number {digits:.40} is too large to decode. Store it as a string instead") from None


def _no_json(name: str) -> None:
    raise ValueError(f"{name} is not valid JSON. Use null or a string instead")


def _is_exact(raw: bytes, has_lost_numbers: Callable[[], bool]) -> bool:
    """Returns whether the JSON that orjson wrote can be used as it is."""
    # orjson writes NaN and infinities as null, so only JSON with a null is searched for them.
    has_lost = (raw.find(b"null") >= 0 and has_lost_numbers()) or raw.find(_NOT_A_TIME) >= 0
    return not has_lost and not _may_nest_too_deep(raw)


def _may_nest_too_deep(raw: bytes) -> bool:
    """Returns whether the JSON may exceed the nesting limit. Brackets inside strings can cause a false positive.

    Each pass removes the innermost level of brackets. A few such passes in C are faster than walking all values in Python.
    """
    if len(raw) <= 2 * JSON_DEPTH_MAX or raw.count(b"[") + raw.count(b"{") <= JSON_DEPTH_MAX:
        return False
    brackets = raw.translate(_ONE_KIND, _NO_BRACKETS)
    for _ in range(JSON_DEPTH_MAX):
        brackets = brackets.replace(b"[]", b"")
        if not brackets:
            return False
    return True


def _dtype_kind(value: Any) -> str | None:
    return getattr(getattr(value, "dtype", None), "kind", None)


def _numpy_times(value: Any) -> Any:
    """Converts numpy times to Python objects. Units below a microsecond are rounded, or `tolist` would return integers."""
    is_finer = value.dtype.str.endswith(("ns]", "ps]", "fs]", "as]"))
    return (value.astype(f"{value.dtype.kind}8[us]") if is_finer else value).tolist()


def _is_deque(value: Any) -> bool:
    return type(value).__module__ == "collections" and hasattr(value, "__iter__")


def _sorted(values: Set[Any]) -> list[Any]:
    """Sorts a set, so that equal sets always produce the same JSON."""
    try:
        return sorted(values)
    except TypeError:
        return sorted(values, key=repr)


def _name(value: Any) -> str:
    kind = type(value)
    return kind.__qualname__ if kind.__module__ in ("builtins", "__main__") else f"{kind.__module__}.{kind.__qualname__}"


def _unchanged(number: float, place: str) -> float:
    return number


class _HoldsItself(BaseException):
    """Aborts the encoding of an optional field that refers back to its owner, such as the `_parent` of a tree node."""


class _Encoder:
    """Encodes one value. If orjson rejects or would alter it, a slower Python pass converts it and locates any error."""

    __slots__ = ("_dumps", "_enclosing", "_non_finite", "_restores", "_substitutes", "_what", "_with_hidden")

    def __init__(self, what: str, non_finite: NonFinite | None, with_hidden: bool = False) -> None:
        self._what = what
        self._non_finite = non_finite
        self._with_hidden = with_hidden
        self._substitutes: list[Any] = []
        self._dumps: dict[int, tuple[Any, Any]] = {}
        """Models and their dumps, by id. A model is dumped only once, because that uses up the generators in it."""
        self._enclosing: tuple[int, ...] = ()
        """The ids of the values that enclosing encoders are working on, used to detect cycles."""
        self._restores = False
        """Whether to restore the NaNs and infinities that Pydantic has replaced with None in a model's dump."""

    def encode(self, value: Any) -> bytes:
        try:
            raw = orjson.dumps(value, default=self._noted, option=_OPTIONS)
        except TypeError:
            pass  # The slow path below either converts the value or reports exactly which part is invalid.
        else:
            if _is_exact(raw, lambda: self._has_lost_numbers(value)):
                return raw
        self._restores = True
        return orjson.dumps(self._plain(value, "", 1))

    def _noted(self, value: Any) -> Any:
        self._substitutes.append(instead := self._substitute(value))
        return instead

    def _has_lost_numbers(self, value: Any) -> bool:
        if not self._substitutes:
            return has_non_finite((value,))
        return has_non_finite([value, *self._substitutes, *(_python_dump(model) for model, _ in self._dumps.values())])

    def _float(self, number: float, place: str) -> Any:
        if isfinite(number):
            return number
        if self._non_finite is None:
            raise NotJsonError(self._what, place, f"JSON does not allow the number {number}. Use None or a string instead")
        return self._non_finite(number, place)

    def _dumped(self, model: Any, dump: Callable[..., Any]) -> Any:
        if id(model) not in self._dumps:
            self._dumps[id(model)] = (model, dump(mode="json"))
        dumped = self._dumps[id(model)][1]
        return with_non_finite_of(_python_dump(model), dumped) if self._restores else dumped

    def _dataclass(self, value: Any) -> Any:
        """Returns the fields of a dataclass and the public attributes that were added to it, except for cached properties.

        A private field such as `_id` is included, unless it cannot be encoded, like a lock or a client. Without `with_hidden`, a
        private field that is hidden from `repr` is also left out, because it may be a secret.
        """
        kind = type(value)
        fields = kind.__dataclass_fields__
        members = {}
        for name, item in _attributes(value).items():
            if name not in fields:
                if name[:1] != "_" and not isinstance(getattr(kind, name, None), cached_property):
                    members.update(self._if_json(name, item))
            elif name[0] != "_":
                members[name] = item
            elif fields[name].repr or self._with_hidden:
                members.update(self._if_json(name, item))
        serializer = vars(kind).get("__pydantic_serializer__")
        if serializer is None:
            return members
        if plain := self._if_json("members", members):
            return plain["members"]
        # Pydantic's serializer supports more types, such as URLs and durations.
        return self._dumped(value, lambda mode: serializer.to_python(value, mode=mode))

    def _if_json(self, name: str, value: Any) -> dict[str, Any]:
        """Returns `{name: value}` with the value converted, or an empty dict if the value cannot be encoded."""
        if type(value) in _SCALARS:
            return {name: value}
        try:
            return {name: self._inner(value)._plain(value, "", JSON_DEPTH_MAX // 2)}
        except NotJsonError, RecursionError:
            return {}
        except _HoldsItself:
            if self._enclosing:
                raise
            return {}

    def _inner(self, value: Any) -> _Encoder:
        """Returns a separate encoder with which to test whether a part of the value can be encoded.

        That encoder leaves NaN unchanged, so that the outer encoder can later report the NaN with its full path.
        """
        if id(value) in self._enclosing or len(self._enclosing) > JSON_DEPTH_MAX // 2:
            raise _HoldsItself
        inner = _Encoder(self._what, _unchanged, self._with_hidden)
        inner._enclosing = (*self._enclosing, id(value))
        inner._dumps = self._dumps
        inner._restores = True
        return inner

    def _substitute(self, value: Any) -> Any:
        """Returns a JSON-compatible replacement for an object. Raises TypeError with advice if there is none."""
        if isinstance(value, date | time):
            return value.isoformat()
        kind: type = type(value)
        if (names := _public_fields(kind)) is not None:
            try:
                own = value.__dict__
            except AttributeError:
                return (
                    self._dataclass(value)
                    if not names
                    else {name: getattr(value, name) for name in names if hasattr(value, name)}
                )
            return own if names and own.keys() == names else self._dataclass(value)
        if isinstance(value, bytes | bytearray | memoryview):
            raise TypeError("bytes cannot be encoded as JSON. Call decode() on them, encode them as base64, or use upload_blob()")
        if isinstance(value, Blob):
            return to_wire(value)
        if isinstance(value, ArrayBytes):
            return b64encode(value.content).decode()
        if isinstance(value, Decimal):
            return str(value)
        if isinstance(value, os.PathLike):
            return os.fsdecode(value)
        if callable(dump := getattr(value, "model_dump", None)) and not isinstance(value, type):
            return self._dumped(value, dump)
        if hasattr(type(value), "__struct_fields__"):
            return sys.modules["msgspec"].to_builtins(value, enc_hook=self._substitute, str_keys=True)
        if isinstance(value, Mapping):
            return dict(value)
        if isinstance(value, Set):
            return _sorted(value)
        if isinstance(value, Sequence | ValuesView) or _is_deque(value):
            return list(value)
        if callable(to_list := getattr(value, "tolist", None)) and not isinstance(value, type):
            return _numpy_times(value) if _dtype_kind(value) in ("M", "m") else to_list()
        if inspect.isawaitable(value):
            raise TypeError(f"{_name(value)} was not awaited. Add `await` before the call that returned it")
        if isinstance(value, Iterator):
            raise TypeError(f"{_name(value)} is an iterator and can be read only once. Convert it with list()")
        raise TypeError(f"{_name(value)} cannot be encoded as JSON. Convert it to a dict, a list, a string or a dataclass")

    def _plain(self, value: Any, place: str, depth: int) -> Any:
        """Converts a value into str, int, float, bool, None, list, dict and JSON fragments only."""
        if value is None or value is True or value is False:
            return value
        if isinstance(value, Enum):
            return self._plain(value.value, place, depth)
        if isinstance(value, str):
            return _text(value, self._what, place)
        if isinstance(value, int):
            number = int(value)
            return number if _INTEGER_MIN <= number <= _INTEGER_MAX else _digits(number, self._what, place)
        if isinstance(value, float):
            return self._float(float(value), place)
        if depth > JSON_DEPTH_MAX:
            raise NotJsonError(
                self._what,
                "",
                f"the value is nested more than {JSON_DEPTH_MAX} levels deep. Flatten it, or remove a circular reference",
            )
        if isinstance(value, dict):
            return self._object(value, place, depth)
        if isinstance(value, list | tuple):
            return [
                item if type(item) is float and isfinite(item) else self._plain(item, f"{place}/{at}", depth + 1)
                for at, item in enumerate(value)
            ]
        try:
            raw = orjson.dumps(value, option=_OPTIONS)
        except TypeError:
            pass
        else:
            if has_non_finite([value]):
                return self._plain(with_non_finite_of(value.tolist(), orjson.loads(raw)), place, depth)
            if _NOT_A_TIME not in raw:
                return orjson.Fragment(raw)
        try:
            instead = self._substitute(value)
        except Exception as error:  # Methods of the value's own class run here, and may raise anything.
            raise NotJsonError(self._what, place, text_of(error)) from error
        # Count a replacement that needs further conversion as one level of nesting. The depth limit then stops two classes that
        # convert to each other from looping forever.
        return self._plain(instead, place, depth if isinstance(instead, str | dict | list) else depth + 1)

    def _object(self, value: Mapping[Any, Any], place: str, depth: int) -> dict[str, Any]:
        plain: dict[str, Any] = {}
        for key, item in value.items():
            name = self._key(key, place)
            if name in plain:
                raise NotJsonError(self._what, place, f"two keys both become the string {name!r} in JSON. Rename one of them")
            plain[name] = self._plain(item, f"{place}/{name.replace('~', '~0').replace('/', '~1')}", depth + 1)
        return plain

    def _key(self, key: Any, place: str) -> str:
        """Converts a key to a string as the standard `json` module does.

        Dates, UUIDs, enums, paths and numpy scalars work too.
        """
        if type(key) is str:
            return _text(key, self._what, place)
        plain = key if isinstance(key, tuple | frozenset) else _Encoder(self._what, _unchanged)._plain(key, place, JSON_DEPTH_MAX)
        if isinstance(plain, orjson.Fragment):
            plain = orjson.loads(orjson.dumps(plain))
        if isinstance(plain, str):
            return plain
        if plain is None or isinstance(plain, int | float):
            return json.dumps(plain)
        raise NotJsonError(self._what, place, f"the key {key!r:.100} cannot be used in JSON. Use a string or a number as the key")


def _python_dump(model: Any) -> Any:
    """Dumps a Pydantic model as Python objects, which preserves NaN and infinities. Returns None for other objects."""
    try:
        return type(model).__pydantic_serializer__.to_python(model, warnings=False)
    except Exception:  # noqa: BLE001 — The model's own serializers run here, and the dump is only searched for numbers.
        return None


@lru_cache(maxsize=1_024)
def _public_fields(kind: type) -> Set[str] | None:
    """Returns the field names of a dataclass in order, or None for another class.

    The set is empty if the class needs special handling, because it has private fields or a Pydantic serializer.
    """
    if not dataclasses.is_dataclass(kind):
        return None
    names = [field.name for field in dataclasses.fields(kind)]
    is_plain = "__pydantic_serializer__" not in vars(kind) and all(name[0] != "_" for name in names)
    return dict.fromkeys(names if is_plain else ()).keys()


def _attributes(value: Any) -> Mapping[str, Any]:
    """Returns the fields of a dataclass and the attributes that were added to it."""
    kind = type(value)
    own = {} if "__slots__" in vars(kind) else getattr(value, "__dict__", {})
    if kind.__dataclass_fields__.keys() <= own.keys():
        return own
    missing = [field.name for field in dataclasses.fields(value) if field.name not in own]
    return own | {name: getattr(value, name) for name in missing if hasattr(value, name)}


def _text(text: str, what: str, place: str) -> str:
    try:
        text.encode()
    except UnicodeEncodeError as error:
        at = f"the string contains a lone surrogate at character {error.start}"
        raise NotJsonError(what, place, f'{at}. Clean it with .encode(errors="replace").decode()') from error
    return str.__str__(text)  # A subclass may override `__str__` to return something other than its characters.


def _digits(number: int, what: str, place: str) -> str:
    try:
        return str(number)
    except ValueError as error:  # By default, Python converts integers of at most 4,300 digits to a string.
        raise NotJsonError(what, place, str(error)) from error

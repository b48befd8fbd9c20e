"""JSON of the cluster as objects of an annotated type: the way back from `json_values.encode` (docs/types.md).

Pydantic models and msgspec structs are checked by their own libraries (`model_libraries.py`). Dataclasses, containers, unions and
scalars are checked here, so that they need neither library and may hold both.

What always holds: a type that JSON cannot become is refused when its converter is made, not when a value comes; a value is tried
against a union once, however unions nest.
"""

from __future__ import annotations

import dataclasses
import functools
import re
import typing
from collections import abc, deque
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum, Flag
from pathlib import PurePath
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, TypeVar, get_args, get_origin, overload
from uuid import UUID

from taskquorum.common import model_libraries
from taskquorum.common.blob import Blob, as_blob
from taskquorum.common.json_values import decode, encode, text_of
from taskquorum.common.model_libraries import Mismatch
from taskquorum.errors import TaskquorumError

T = TypeVar("T")

Converter = Callable[[Any, str], Any]
"""Decoded JSON and what it is ("data", "result") → the object. Raises WrongTypeError."""
_Tried = dict[tuple[int, int], Any]
"""By the ids of a union and a value: the object that it became, or the Mismatch."""
_Convert = Callable[[Any, _Tried], Any]
_Bound = Mapping[Any, Any]
"""What the type variables of a generic class stand for."""

_ARRAYS: Final[Mapping[Any, Callable[[Any], Any]]] = {
    list: list, tuple: tuple, set: set, frozenset: frozenset, deque: deque, abc.Sequence: list, abc.MutableSequence: list,
    abc.Collection: list, abc.Iterable: list, abc.Set: frozenset, abc.MutableSet: set,
}  # fmt: skip
_OBJECTS: Final = (dict, abc.Mapping, abc.MutableMapping)
_SCALARS: Final[Mapping[Any, str]] = {NoneType: "null", bool: "true or false", str: "text"}
_SHOWN: Final[Mapping[Any, str]] = {NoneType: "null", dict: "an object", list: "an array"}
_LARGE_INTEGER: Final = re.compile(r"-?[0-9]{19,4000}")
"""`encode` writes integers beyond 64 bits as text."""


class WrongTypeError(TaskquorumError, ValueError):
    """A value that does not fit its type. `place` is a JSON pointer into it, "" for the whole."""

    def __init__(self, what: str, place: str, reason: str) -> None:
        super().__init__(f"{what} at {place}: {reason}" if place else f"{what}: {reason}")
        self.what = what
        self.place = place
        self.reason = reason


@overload
def convert(value: Any, kind: type[T], what: str = "value") -> T: ...


@overload
def convert(value: Any, kind: Any, what: str = "value") -> Any: ...


def convert(value: Any, kind: Any, what: str = "value") -> Any:
    """Decoded JSON as a `kind`: `convert(ctx.checkpoint, State | None)`. Raises WrongTypeError, whose text begins with `what`,
    and TypeError for a type that JSON cannot become."""
    return converter(kind)(value, what)


def converter(kind: Any) -> Converter:
    """Raises TypeError for a type that JSON cannot become."""
    try:
        hash(kind)
    except TypeError:
        return _converter.__wrapped__(kind, "")
    return _converter(kind, repr(kind))


@functools.lru_cache(maxsize=1_024)
def _converter(kind: Any, _spelling: str) -> Converter:
    """`A | B` equals `B | A`, but prefers another member: the spelling keeps them apart."""
    built = _Builder().build(kind, {})

    def run(value: Any, what: str) -> Any:
        try:
            return built(value, {})
        except Mismatch as mismatch:
            place = "".join(f"/{str(part).replace('~', '~0').replace('/', '~1')}" for part in mismatch.path)
            raise WrongTypeError(what, place, mismatch.reason) from mismatch.__cause__

    return run


class _Builder:
    """Makes the converter of one type, which may refer to itself."""

    def __init__(self) -> None:
        self._named: dict[tuple[Any, str], _Convert] = {}

    def build(self, kind: Any, bound: _Bound) -> _Convert:
        kind = NoneType if kind is None else kind
        origin, arguments = get_origin(kind) or kind, get_args(kind)
        if kind is Any or kind is object:
            return lambda value, tried: value
        if isinstance(kind, TypeVar):
            return self.build(bound.get(kind, kind.__bound__ or Any), {})
        if (check := model_libraries.checker(_filled(kind, bound), converter)) is not None:
            return lambda value, tried: check(value)
        if origin in (Annotated, Final, typing.Required, typing.NotRequired):
            return self.build(arguments[0], bound)
        if isinstance(kind, typing.NewType):
            return self.build(kind.__supertype__, bound)
        if isinstance(kind, dataclasses.InitVar):
            return self.build(kind.type, bound)
        if origin in (typing.Union, UnionType):
            return _union(arguments, [self.build(member, bound) for member in arguments])
        if origin is Literal:
            return _choice(arguments)
        if origin is tuple and hasattr(kind, "__args__") and ... not in arguments:
            return _tuple([self.build(item, bound) for item in arguments])
        if isinstance(origin, type) and origin in _ARRAYS:
            return _array(_ARRAYS[origin], self.build(arguments[0] if arguments else Any, bound))
        if origin in _OBJECTS:
            return _mapping(*(self.build(part, bound) for part in arguments or (Any, Any)))
        if _is_alias(origin) or _member_names(origin) is not None:
            return self._by_name(origin, [_filled(argument, bound) for argument in arguments])
        return _scalar(kind)

    def _by_name(self, origin: Any, arguments: list[Any]) -> _Convert:
        key = (origin, repr(arguments))
        if key not in self._named:
            self._named[key] = lambda value, tried: self._named[key](value, tried)  # For its own members, meanwhile.
            bound = dict(zip(getattr(origin, "__parameters__", ()), arguments, strict=False))
            self._named[key] = self.build(origin.__value__, bound) if _is_alias(origin) else self._record(origin, bound)
        return self._named[key]

    def _record(self, kind: Any, bound: _Bound) -> _Convert:
        """A dataclass, a TypedDict or a NamedTuple."""
        try:
            hints = typing.get_type_hints(kind, include_extras=True)
        except NameError:
            hints = _own_hints(kind)
        members = {}
        for name in _member_names(kind) or ():
            try:
                members[name] = self.build(hints.get(name, Any), bound)
            except TypeError as error:
                raise TypeError(f"{kind.__qualname__}.{name}: {error}") from error
        if issubclass(kind, tuple):
            items = _tuple(list(members.values()))
            return lambda value, tried: kind(*items(value, tried))
        required = [name for name in members if _is_required(kind, name, hints[name])]

        def record(value: Any, tried: _Tried) -> Any:
            if type(value) is not dict:
                raise _expected(f"an object ({kind.__name__})", value)
            given = {name: _at(name, member, value[name], tried) for name, member in members.items() if name in value}
            if missing := [name for name in required if name not in given]:
                raise Mismatch("is missing", missing[:1])
            try:
                return kind(**given)
            except (ValueError, TypeError, AssertionError) as error:  # Of `__post_init__`.
                raise Mismatch(text_of(error)) from error

        return record


def _own_hints(kind: Any) -> dict[str, Any]:
    """Of a class that is defined in a function, and may name itself."""
    try:
        return typing.get_type_hints(kind, localns={kind.__name__: kind}, include_extras=True)
    except NameError as error:
        raise TypeError(f"{kind.__qualname__}: {error}: define or import it at the top level of the module") from error


def _is_alias(kind: Any) -> bool:
    """Made by the statement `type`, or by typing_extensions."""
    return type(kind).__name__ == "TypeAliasType"


def _filled(kind: Any, bound: _Bound) -> Any:
    if isinstance(kind, TypeVar):
        return bound.get(kind, kind)
    variables = getattr(kind, "__parameters__", ()) if bound and get_origin(kind) else ()
    return kind[tuple(bound.get(variable, variable) for variable in variables)] if variables else kind


def _member_names(kind: Any) -> Sequence[str] | None:
    """What the constructor takes; None for a class that is no record."""
    if not isinstance(kind, type):
        return None
    if dataclasses.is_dataclass(kind):
        return [name for name, one in kind.__dataclass_fields__.items() if one.init and "ClassVar" not in str(one.type)]
    if issubclass(kind, dict) and hasattr(kind, "__required_keys__"):
        return list(kind.__annotations__)
    return getattr(kind, "_fields", None) if issubclass(kind, tuple) else None


def _is_required(kind: Any, name: str, hint: Any) -> bool:
    if dataclasses.is_dataclass(kind):
        one = kind.__dataclass_fields__[name]
        return one.default is dataclasses.MISSING and one.default_factory is dataclasses.MISSING
    # Where annotations are text, `__required_keys__` knows neither mark.
    return get_origin(hint) is typing.Required or (get_origin(hint) is not typing.NotRequired and name in kind.__required_keys__)


def _at(part: str | int, convert: _Convert, value: Any, tried: _Tried) -> Any:
    try:
        return convert(value, tried)
    except Mismatch as mismatch:
        raise Mismatch(mismatch.reason, [part, *mismatch.path]) from mismatch.__cause__


def _expected(wanted: str, value: Any) -> Mismatch:
    shown = _SHOWN.get(type(value)) or f"{value!r:.60}"
    return Mismatch(f"expected {wanted}, got {shown}")


def _array(make: Callable[[Any], Any], item: _Convert) -> _Convert:
    def array(value: Any, tried: _Tried) -> Any:
        if type(value) is not list:
            raise _expected("an array", value)
        items = [_at(at, item, one, tried) for at, one in enumerate(value)]
        try:
            return make(items)
        except TypeError as error:  # A set of what cannot be hashed.
            raise Mismatch(text_of(error)) from error

    return array


def _tuple(items: Sequence[_Convert]) -> _Convert:
    def fixed(value: Any, tried: _Tried) -> Any:
        if type(value) is not list:
            raise _expected("an array", value)
        if len(value) != len(items):
            raise Mismatch(f"expected {len(items)} items, got {len(value)}")
        return tuple(_at(at, item, value[at], tried) for at, item in enumerate(items))

    return fixed


def _mapping(key: _Convert, item: _Convert) -> _Convert:
    def from_text(name: str, tried: _Tried) -> Any:
        try:
            return key(name, tried)
        except Mismatch as mismatch:
            try:
                return key(decode(name), {})  # Numbers, true, false and null are text where they are keys.
            except (ValueError, RecursionError, Mismatch):
                raise Mismatch(f"as a key: {mismatch.reason}") from None

    def mapping(value: Any, tried: _Tried) -> Any:
        if type(value) is not dict:
            raise _expected("an object", value)
        return {_at(name, from_text, name, tried): _at(name, item, one, tried) for name, one in value.items()}

    return mapping


def _union(kinds: Sequence[Any], members: Sequence[_Convert]) -> _Convert:
    """Of the members that fit: the value's own type, else the one that leaves out the fewest of its members, else the first."""
    known = [model_libraries.member_names(kind) or _member_names(get_origin(kind) or kind) for kind in kinds]
    wanted = " | ".join("None" if kind is NoneType else kind.__name__ if type(kind) is type else _spelt(kind) for kind in kinds)

    def distance(at: int, value: Any) -> int:
        names = known[at]
        if type(value) is dict:
            return 0 if names is None else sum(name not in names for name in value)
        return int(kinds[at] is not type(value))

    def first_fit(value: Any, tried: _Tried) -> Any:
        found = []
        for at in sorted(range(len(members)), key=lambda at: distance(at, value)):
            try:
                return members[at](value, tried)
            except Mismatch as mismatch:
                found += [] if kinds[at] is NoneType else [mismatch]
        deepest = max(found, key=lambda mismatch: len(mismatch.path))
        return deepest if deepest.path or len(found) == 1 else _expected(wanted, value)

    def union(value: Any, tried: _Tried) -> Any:
        key = (id(members), id(value))
        if key not in tried:
            tried[key] = first_fit(value, tried)
        if isinstance(outcome := tried[key], Mismatch):
            raise outcome
        return outcome

    return union


def _spelt(kind: Any) -> str:
    """Without modules."""
    return kind.__name__ if isinstance(kind, type) else re.sub(r"[\w.<>]+\.", "", repr(kind))


def _choice(choices: Sequence[Any]) -> _Convert:
    written = [decode(encode(one, "a choice")) for one in choices]

    def choice(value: Any, tried: _Tried) -> Any:
        for one, plain in zip(choices, written, strict=True):
            if plain == value and isinstance(plain, bool) == isinstance(value, bool):
                return one
        raise _expected(f"one of {', '.join(map(repr, written)):.200}", value)

    return choice


def _scalar(kind: Any) -> _Convert:
    if not isinstance(kind, type):
        raise TypeError(f"{kind!r:.100} is no type that JSON can become")
    if kind in _SCALARS:
        return _parsed(_SCALARS[kind], (kind,), lambda value: value)
    if kind is Blob:
        return _parsed("a Blob", (Blob, dict), as_blob)
    if kind is int:
        return _parsed("a whole number", (int, float, str), _whole)
    if kind is float:
        return _parsed("a number", (int, float), float)
    if kind is Decimal:
        return _parsed("a decimal number", (int, float, str, Decimal), lambda value: Decimal(str(value)))
    if issubclass(kind, Enum):
        # A Flag has values besides those of its members.
        return _parsed(kind.__name__, (int,), kind) if issubclass(kind, Flag) else _choice([*kind])
    if issubclass(kind, datetime | date | time):
        return _parsed(f"a {kind.__name__} in ISO 8601", (str,), kind.fromisoformat)
    if issubclass(kind, UUID | PurePath):
        return _parsed(f"a {kind.__name__}", (str,), kind)
    raise TypeError(f"{kind.__qualname__} is no type that JSON can become: use a dataclass, a Pydantic model or a msgspec struct")


def _parsed(wanted: str, written_as: tuple[type, ...], parse: Callable[[Any], Any]) -> _Convert:
    def scalar(value: Any, tried: _Tried) -> Any:
        if type(value) not in written_as:
            raise _expected(wanted, value)
        try:
            return parse(value)
        except (ValueError, ArithmeticError):
            raise _expected(wanted, value) from None

    return scalar


def _whole(value: int | float | str) -> int:
    if not (_LARGE_INTEGER.fullmatch(value) if isinstance(value, str) else value == int(value)):
        raise ValueError(value)
    return int(value)

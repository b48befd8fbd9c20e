"""Converts decoded JSON into objects of an annotated type. This is the inverse of `json_values.encode` (docs/guides/types.md).

Pydantic models and msgspec structs are validated by their own libraries (`model_libraries.py`). Dataclasses, containers, unions
and scalars are validated here, so they need neither library and can contain types from both.

An unsupported type is rejected when its converter is built, not when a value arrives. Each value is matched against a union only
once, however deeply unions are nested.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import inspect
import math
import re
import typing
from collections import abc, deque
from collections.abc import Callable, Container, Mapping, Sequence
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum, Flag
from pathlib import PurePath
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, Self, TypeVar, get_args, get_origin, overload
from uuid import UUID

from taskquorum.common import arrays, model_libraries
from taskquorum.common.blob import Blob, as_blob
from taskquorum.common.json_values import NotJsonError, decode, encode, text_of
from taskquorum.common.model_libraries import Mismatch
from taskquorum.common.wrapped_floats import round_trip
from taskquorum.errors import TaskquorumError

Converter = Callable[[Any, str], Any]
"""A function that takes decoded JSON and its name in errors, such as "result". It returns the object or raises WrongTypeError."""
_Tried = dict[tuple[int, int], Any]
"""A cache from the ids of a union and a value to the converted object, or to the Mismatch that was raised."""
_Convert = Callable[[Any, _Tried], Any]
Bound = Mapping[Any, Any]
"""Maps the type variables of a generic class to their actual types."""

ARRAYS: Final[Mapping[Any, Callable[[Any], Any]]] = {
    list: list, tuple: tuple, set: set, frozenset: frozenset, deque: deque, abc.Sequence: list, abc.MutableSequence: list,
    abc.Collection: list, abc.Iterable: list, abc.Set: frozenset, abc.MutableSet: set,
}  # fmt: skip
OBJECTS: Final = (dict, abc.Mapping, abc.MutableMapping)
_SCALARS: Final[Mapping[Any, str]] = {NoneType: "null", bool: "true or false", str: "text"}
_SHOWN: Final[Mapping[Any, str]] = {NoneType: "null", dict: "an object", list: "an array"}
_NON_FINITE_KEYS: Final = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
_LARGE_INTEGER: Final = re.compile(r"-?[0-9]{19,4000}")
"""Matches the strings that `encode` writes for integers larger than 64 bits."""


class WrongTypeError(TaskquorumError, ValueError):
    """Raised for a value that does not match its type. `place` is the JSON pointer of the offending part, or "" for all of it."""

    def __init__(self, what: str, place: str, reason: str) -> None:
        super().__init__(f"{what} at {place}: {reason}" if place else f"{what}: {reason}")
        self.what = what
        self.place = place
        self.reason = reason


@overload
def convert[T](value: Any, kind: type[T], what: str = "value") -> T: ...


@overload
def convert(value: Any, kind: Any, what: str = "value") -> Any: ...


def convert(value: Any, kind: Any, what: str = "value") -> Any:
    """Converts decoded JSON to the type `kind`, as in `convert(ctx.checkpoint, State | None)`.

    Raises:
        WrongTypeError: The value does not match the type. The message starts with `what`.
        TypeError: JSON cannot be converted to this type.
    """
    return converter(kind)(value, what)


def converter(kind: Any, restores: bool = False, trusts_clients: bool = False) -> Converter:
    """Returns the converter for `kind`. Raises TypeError if JSON cannot be converted to that type.

    With `restores`, dataclass fields that the constructor does not take are also set from the JSON. That is right for a recorded
    object, but not for input, which must not override the values that the class computes. With `trusts_clients`, the response
    types of the openai and anthropic clients are built without validation, as those clients build them.
    """
    try:
        hash(kind)
    except TypeError:
        return _converter.__wrapped__(kind, "", restores, trusts_clients)
    return _converter(kind, repr(kind), restores, trusts_clients)


def declares_array(kind: Any) -> bool:
    """Returns whether a part of the type is a NumPy array."""
    return getattr(converter(kind), "declares_array", False)


@functools.lru_cache(maxsize=1_024)
def _converter(kind: Any, _spelling: str, restores: bool, trusts_clients: bool) -> Converter:
    """Builds and caches a converter.

    `_spelling` is only part of the cache key. Python treats `A | B` and `B | A` as equal, but their converters try the members in
    a different order.
    """
    builder = _Builder(restores, trusts_clients)
    built = builder.build(kind, {})

    def run(value: Any, what: str) -> Any:
        try:
            return built(value, {})
        except Mismatch as mismatch:
            place = "".join(f"/{str(part).replace('~', '~0').replace('/', '~1')}" for part in mismatch.path)
            raise WrongTypeError(what, place, mismatch.reason) from mismatch.__cause__

    vars(run)["declares_array"] = builder.has_built_array
    return run


class _Builder:
    """Builds the converter for one type, which may be recursive."""

    def __init__(self, restores: bool, trusts_clients: bool) -> None:
        self._restores = restores
        self._trusts_clients = trusts_clients
        self._named: dict[tuple[Any, str], _Convert] = {}
        self.has_built_array = False

    def build(self, kind: Any, bound: Bound) -> _Convert:
        kind = NoneType if kind is None else kind
        origin = get_origin(kind) or kind
        arguments = get_args(kind)
        if kind is Any or kind is object:
            return lambda value, tried: self._with_lists(value)
        if kind is Self and Self in bound:
            return self.build(bound[Self], {})
        if isinstance(kind, TypeVar):
            return self.build(bound.get(kind, kind.__bound__ or Any), {})
        if self._trusts_clients and model_libraries.is_client_response(origin):
            return lambda value, tried: model_libraries.construct(kind, value)
        if (check := model_libraries.checker(filled(kind, bound), converter)) is not None:
            return lambda value, tried: check(self._with_lists(value))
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
        if arrays.is_array_type(origin):
            self.has_built_array = True
            return _numpy_array(filled(kind, bound))
        if origin is tuple and hasattr(kind, "__args__") and ... not in arguments:
            return _tuple([self.build(item, bound) for item in arguments])
        if isinstance(origin, type) and origin in ARRAYS:
            return _array(ARRAYS[origin], self.build(arguments[0] if arguments else Any, bound))
        if origin in OBJECTS:
            return _mapping(*(self.build(part, bound) for part in arguments or (Any, Any)))
        if is_alias(origin) or member_names(origin) is not None:
            return self._by_name(origin, [filled(argument, bound) for argument in arguments])
        return _scalar(kind)

    def _with_lists(self, value: Any) -> Any:
        """A value whose type declares one array has all of them packed."""
        return arrays.with_lists(value) if self.has_built_array else value

    def _by_name(self, origin: Any, arguments: list[Any]) -> _Convert:
        key = (origin, repr(arguments))
        if key not in self._named:
            self._named[key] = lambda value, tried: self._named[key](value, tried)  # A placeholder for recursive fields.
            bound = dict(zip(getattr(origin, "__parameters__", ()), arguments, strict=False))
            self._named[key] = self.build(origin.__value__, bound) if is_alias(origin) else self._record(origin, bound)
        return self._named[key]

    def _record(self, kind: Any, bound: Bound) -> _Convert:
        """Builds the converter for a dataclass, a TypedDict or a NamedTuple."""
        members = {}
        annotations = annotations_of(kind, bound)
        for name in member_names(kind) or ():
            try:
                members[name] = self.build(*annotations[name])
            except TypeError as error:
                raise TypeError(f"{kind.__qualname__}.{name}: {error}") from error
        if issubclass(kind, tuple):
            items = _tuple(list(members.values()))
            return lambda value, tried: kind(*items(value, tried))
        required = [name for name in members if is_required(kind, name, annotations[name][0])]
        # Ignore a type mismatch in an optional private field. Older releases did not store such fields, so existing programs may
        # have wrong annotations on them that never mattered.
        lenient = {name for name in members if name[0] == "_" and name not in required and dataclasses.is_dataclass(kind)}
        restored = {}
        for name in _later_fields(kind) if self._restores else ():
            with contextlib.suppress(TypeError):
                restored[name] = self.build(*annotations[name])

        def record(value: Any, tried: _Tried) -> Any:
            if type(value) is not dict:
                raise _expected(f"an object ({kind.__name__})", value)
            given = _members_of(value, members, lenient, tried)
            if missing := [name for name in required if name not in given]:
                raise Mismatch("is missing", missing[:1])
            try:
                made = kind(**given)
            except (ValueError, TypeError, AssertionError) as error:  # Raised by `__post_init__`.
                raise Mismatch(text_of(error)) from error
            for name, item in _members_of(value, restored, restored, tried).items():
                if not _is_written_as(getattr(made, name, dataclasses.MISSING), value[name]):
                    object.__setattr__(made, name, item)
            return made

        return record


def annotations_of(kind: Any, bound: Bound) -> dict[str, tuple[Any, Bound]]:
    """Returns the annotation of each field of a record class, with the actual types of the type variables in it."""
    try:
        hints = typing.get_type_hints(kind, include_extras=True)
    except NameError:
        hints = _own_hints(kind)
    bindings = _bindings(kind, bound)
    # A TypedDict does not record which base class declared a field, so the type variables of all its bases are made available.
    variables = {variable: given for one in reversed(bindings.values()) for variable, given in one.items()}
    own = kind[tuple(bound.values())] if bound else kind
    annotations: dict[str, tuple[Any, Bound]] = {}
    for name in (*(member_names(kind) or ()), *_later_fields(kind)):
        owner = next((base for base in kind.__mro__ if name in inspect.get_annotations(base)), kind)
        annotations[name] = hints.get(name, Any), {**variables, **bindings.get(owner, {}), Self: own}
    return annotations


def _members_of(
    value: Mapping[str, Any], members: Mapping[str, _Convert], lenient: Container[str], tried: _Tried
) -> dict[str, Any]:
    """Converts the fields that are present in the value. A field in `lenient` is left out if it does not match its type."""
    converted = {}
    for name, member in members.items():
        try:
            if name in value:
                converted[name] = _at(name, member, value[name], tried)
        except Mismatch:
            if name not in lenient:
                raise
    return converted


def _later_fields(kind: Any) -> list[str]:
    """Returns the fields of a dataclass that its constructor does not take."""
    return [field.name for field in dataclasses.fields(kind) if not field.init] if dataclasses.is_dataclass(kind) else []


def _is_written_as(value: Any, written: Any) -> bool:
    """Returns whether the value encodes to `written`.

    If so, the caller keeps the value instead of replacing it, because converting from JSON could lose its exact type.
    """
    try:
        return value is not dataclasses.MISSING and bool(decode(encode(value, "value")) == written)
    except NotJsonError:
        return False


def _bindings(kind: Any, bound: Bound) -> dict[Any, Bound]:
    """Returns the actual types of the type variables of a class and of each of its generic bases, nearest first."""
    found = {kind: bound}
    for base in vars(kind).get("__orig_bases__", kind.__bases__):
        if isinstance(origin := get_origin(base) or base, type):
            given = zip(getattr(origin, "__parameters__", ()), get_args(base), strict=False)
            actual = ((variable, filled(argument, bound)) for variable, argument in given)
            inherited = _bindings(origin, {variable: one for variable, one in actual if not isinstance(one, TypeVar)})
            found |= {one: variables for one, variables in inherited.items() if one not in found}
    return found


def _own_hints(kind: Any) -> dict[str, Any]:
    """Resolves the annotations of a class that is defined inside a function and refers to itself."""
    try:
        return typing.get_type_hints(kind, localns={kind.__name__: kind}, include_extras=True)
    except NameError as error:
        raise TypeError(
            f"cannot resolve the annotations of {kind.__qualname__}: {error}. Define or import that name at the top level "
            "of the module"
        ) from error


def is_alias(kind: Any) -> bool:
    """Returns whether `kind` is a type alias from the `type` statement or from typing_extensions."""
    return type(kind).__name__ == "TypeAliasType"


def filled(kind: Any, bound: Bound) -> Any:
    if isinstance(kind, TypeVar) or kind is Self:
        return bound.get(kind, kind)
    variables = getattr(kind, "__parameters__", ()) if bound and get_origin(kind) else ()
    return kind[tuple(bound.get(variable, variable) for variable in variables)] if variables else kind


def member_names(kind: Any) -> Sequence[str] | None:
    """Returns the constructor's field names for a dataclass, a TypedDict or a NamedTuple, and None for other types."""
    if not isinstance(kind, type):
        return None
    if dataclasses.is_dataclass(kind):
        return [name for name, one in kind.__dataclass_fields__.items() if one.init and "ClassVar" not in str(one.type)]
    if issubclass(kind, dict) and hasattr(kind, "__required_keys__"):
        return list(kind.__annotations__)
    return getattr(kind, "_fields", None) if issubclass(kind, tuple) else None


def is_required(kind: Any, name: str, hint: Any) -> bool:
    if dataclasses.is_dataclass(kind):
        one = kind.__dataclass_fields__[name]
        return one.default is dataclasses.MISSING and one.default_factory is dataclasses.MISSING
    # With string annotations, `__required_keys__` ignores `Required` and `NotRequired`, so they are checked here.
    return get_origin(hint) is typing.Required or (get_origin(hint) is not typing.NotRequired and name in kind.__required_keys__)


def _at(part: str | int, convert: _Convert, value: Any, tried: _Tried) -> Any:
    try:
        return convert(value, tried)
    except Mismatch as mismatch:
        raise Mismatch(mismatch.reason, [part, *mismatch.path]) from mismatch.__cause__


def _expected(wanted: str, value: Any) -> Mismatch:
    shown = _SHOWN.get(type(value)) or f"{value!r:.60}"
    return Mismatch(f"expected {wanted}, got {shown}")


def _numpy_array(kind: Any) -> _Convert:
    def array(value: Any, tried: _Tried) -> Any:
        if type(value) is not list and not arrays.is_packed(value):
            raise _expected("an array", value)
        try:
            return arrays.as_array(value, kind)
        except (ValueError, TypeError, OverflowError, KeyError) as error:
            raise Mismatch(f"expected an array of the declared type, but {text_of(error)}") from error

    return array


def _array(make: Callable[[Any], Any], item: _Convert) -> _Convert:
    def array(value: Any, tried: _Tried) -> Any:
        value = arrays.as_list(value) if arrays.is_packed(value) else value
        if type(value) is not list:
            raise _expected("an array", value)
        items = [_at(at, item, one, tried) for at, one in enumerate(value)]
        try:
            return make(items)
        except TypeError as error:  # The items of a set are not hashable.
            raise Mismatch(text_of(error)) from error

    return array


def _tuple(items: Sequence[_Convert]) -> _Convert:
    def fixed(value: Any, tried: _Tried) -> Any:
        value = arrays.as_list(value) if arrays.is_packed(value) else value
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
                # JSON keys are always strings, so the key may be an encoded number, boolean or null.
                return key(_NON_FINITE_KEYS[name] if name in _NON_FINITE_KEYS else decode(name), {})
            except ValueError, RecursionError, Mismatch:
                raise Mismatch(f"invalid key: {mismatch.reason}") from None

    def mapping(value: Any, tried: _Tried) -> Any:
        if type(value) is not dict:
            raise _expected("an object", value)
        return {_at(name, from_text, name, tried): _at(name, item, one, tried) for name, one in value.items()}

    return mapping


def _union(kinds: Sequence[Any], members: Sequence[_Convert]) -> _Convert:
    """Builds the converter for a union.

    If several members match, it prefers the value's own type, then the member that ignores the fewest fields, then the first.
    """
    known = [model_libraries.member_names(kind) or member_names(get_origin(kind) or kind) for kind in kinds]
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
    """Returns a type's name without module prefixes."""
    return kind.__name__ if isinstance(kind, type) else re.sub(r"[\w.<>]+\.", "", repr(kind))


def _choice(choices: Sequence[Any]) -> _Convert:
    written = [round_trip(one, "a choice") for one in choices]
    # Also accept null for a choice that is NaN or infinite, because task results store those numbers as null.
    with_nulls = [decode(encode(one, "a choice", lambda number, place: None)) for one in choices]

    def choice(value: Any, tried: _Tried) -> Any:
        for one, plain in zip([*choices, *choices], [*written, *with_nulls], strict=True):
            is_same = plain == value or (plain != plain and value != value)  # NaN is not equal to itself.
            if is_same and isinstance(plain, bool) == isinstance(value, bool):
                return one
        raise _expected(f"one of {', '.join(map(repr, written)):.200}", value)

    return choice


def _scalar(kind: Any) -> _Convert:
    if not isinstance(kind, type):
        raise TypeError(
            f"JSON cannot be converted to {kind!r:.100}. Use a built-in type, a dataclass, a Pydantic model or a msgspec struct"
        )
    if kind in _SCALARS:
        return _parsed(_SCALARS[kind], (kind,), lambda value: value)
    if kind is Blob:
        return _parsed("a Blob", (Blob, dict), as_blob)
    if kind is int:
        return _parsed("a whole number", (int, float, str), _whole)
    if kind is float:
        return _parsed("a number", (int, float, str), _real)
    if kind is Decimal:
        return _parsed("a decimal number", (int, float, str, Decimal), lambda value: Decimal(str(value)))
    if issubclass(kind, Enum):
        # A Flag is parsed from any integer, because its members can be combined.
        return _parsed(kind.__name__, (int,), kind) if issubclass(kind, Flag) else _choice([*kind])
    if issubclass(kind, datetime | date | time):
        return _parsed(f"a {kind.__name__} in ISO 8601", (str,), kind.fromisoformat)
    if issubclass(kind, UUID | PurePath):
        return _parsed(f"a {kind.__name__}", (str,), kind)
    raise TypeError(f"JSON cannot be converted to {kind.__qualname__}. Use a dataclass, a Pydantic model or a msgspec struct")


def _parsed(wanted: str, written_as: tuple[type, ...], parse: Callable[[Any], Any]) -> _Convert:
    def scalar(value: Any, tried: _Tried) -> Any:
        if type(value) not in written_as:
            raise _expected(wanted, value)
        try:
            return parse(value)
        except ValueError, ArithmeticError:
            raise _expected(wanted, value) from None

    return scalar


def _real(value: int | float | str) -> int | float:
    """Converts a number for a `float` annotation. An integer stays an integer if a float would round it."""
    if isinstance(value, float):
        return value
    number = _whole(value)
    return float(number) if number.bit_length() <= 1_000 and float(number) == number else number


def _whole(value: int | float | str) -> int:
    if not (_LARGE_INTEGER.fullmatch(value) if isinstance(value, str) else value == int(value)):
        raise ValueError(value)
    return int(value)

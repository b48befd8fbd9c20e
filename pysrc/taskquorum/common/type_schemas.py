"""Describes an annotated type as a JSON Schema (2020-12) of the JSON that `typed_values.py` converts to that type.

Pydantic models and msgspec structs are described by their own libraries, also where they are nested in other types.
"""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
import itertools
import typing
from collections.abc import Iterator, Mapping, Sequence
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum, Flag
from pathlib import PurePath
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, Self, TypeVar, get_args, get_origin
from urllib.parse import quote
from uuid import UUID

import orjson

from taskquorum.common import model_libraries
from taskquorum.common import typed_values as types
from taskquorum.common.arrays import is_array_type
from taskquorum.common.blob import Blob
from taskquorum.common.json_values import NotJsonError, decode, encode

Schema = dict[str, Any]

_DEFINITIONS: Final = "#/$defs/"
_SCALARS: Final[Mapping[Any, Schema]] = {
    NoneType: {"type": "null"},
    bool: {"type": "boolean"},
    str: {"type": "string"},
    Flag: {"type": "integer"},
    int: {"type": "integer"},
    float: {"type": "number"},
    Decimal: {"type": ["number", "string"]},
    datetime: {"type": "string", "format": "date-time"},
    date: {"type": "string", "format": "date"},
    time: {"type": "string", "format": "time"},
    UUID: {"type": "string", "format": "uuid"},
    PurePath: {"type": "string"},
    Blob: {"type": "object", "properties": {"$blob": {"type": "string", "description": "The SHA-256 of a stored blob."}}},
}
"""The schema of each scalar type and its subclasses. A subclass is listed before its base class."""


def schema_of(kind: Any) -> Schema:
    """Returns the JSON Schema of a type. A class at the root is written out, and nested classes are listed in `$defs`.

    Raises:
        TypeError: JSON cannot be converted to this type.
    """
    types.converter(kind)
    describer = _Describer()
    root = describer.describe(kind, {})
    definitions = describer.definitions
    by_reference = {_reference(name): name for name in definitions}
    while (name := by_reference.pop(root.get("$ref", ""), None)) is not None:
        root = {**definitions[name], **{key: value for key, value in root.items() if key != "$ref"}}
        if orjson.dumps(_reference(name)) not in encode([root, definitions], "the schema"):
            del definitions[name]
    return {**root, "$defs": definitions} if definitions else root


class _Describer:
    """Builds the schema of one type, and collects the definitions that it refers to."""

    def __init__(self) -> None:
        self.definitions: dict[str, Schema] = {}
        self._names: dict[tuple[Any, str], str] = {}

    def describe(self, kind: Any, bound: types.Bound) -> Schema:
        kind = NoneType if kind is None else kind
        origin = get_origin(kind) or kind
        arguments = get_args(kind)
        if kind is Any or kind is object:
            return {}
        if kind is Self and Self in bound:
            return self.describe(bound[Self], {})
        if isinstance(kind, TypeVar):
            return self.describe(bound.get(kind, kind.__bound__ or Any), {})
        if kind is not Blob and model_libraries.library_of(kind):
            return self._by_library(types.filled(kind, bound))
        if origin in (Annotated, Final, typing.Required, typing.NotRequired):
            texts = [mark for mark in arguments[1:] if isinstance(mark, str)]
            return self.describe(arguments[0], bound) | ({"description": texts[-1]} if texts else {})
        if isinstance(kind, typing.NewType):
            return self.describe(kind.__supertype__, bound)
        if isinstance(kind, dataclasses.InitVar):
            return self.describe(kind.type, bound)
        if origin in (typing.Union, UnionType):
            return {"anyOf": [self.describe(member, bound) for member in arguments]}
        if origin is Literal:
            return _choice(arguments)
        if origin is tuple and hasattr(kind, "__args__") and ... not in arguments:
            return _tuple([self.describe(item, bound) for item in arguments])
        if isinstance(origin, type) and origin in types.ARRAYS:
            return {"type": "array", "items": self.describe(arguments[0] if arguments else Any, bound)}
        if is_array_type(origin):
            return {"type": "array"}
        if origin in types.OBJECTS:
            values = self.describe(arguments[1] if arguments else Any, bound)
            return {"type": "object", "additionalProperties": values} if values else {"type": "object"}
        if types.is_alias(origin) or types.member_names(origin) is not None:
            return self._by_name(origin, [types.filled(argument, bound) for argument in arguments])
        if issubclass(kind, Enum) and not issubclass(kind, Flag):
            return _choice([*kind])
        return dict(next((schema for base, schema in _SCALARS.items() if issubclass(kind, base)), {}))

    def _by_name(self, origin: Any, arguments: list[Any]) -> Schema:
        key = (origin, repr(arguments))
        if key not in self._names:
            names = (origin.__name__ + suffix for suffix in _suffixes())
            name = self._names[key] = next(name for name in names if name not in self.definitions)
            self.definitions[name] = {}  # Reserves the name while recursive fields are described.
            bound = dict(zip(getattr(origin, "__parameters__", ()), arguments, strict=False))
            is_alias = types.is_alias(origin)
            self.definitions[name] = self.describe(origin.__value__, bound) if is_alias else self._record(origin, bound)
        return {"$ref": _reference(self._names[key])}

    def _record(self, kind: Any, bound: types.Bound) -> Schema:
        """Describes a dataclass, a TypedDict or a NamedTuple."""
        annotations = types.annotations_of(kind, bound)
        members = {name: self.describe(*annotations[name]) for name in types.member_names(kind) or ()}
        if issubclass(kind, tuple):
            return _tuple(list(members.values()))
        for field in dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ():
            if field.init and field.default is not dataclasses.MISSING:
                with contextlib.suppress(NotJsonError):
                    members[field.name] |= {"default": decode(encode(field.default, "a default"))}
        schema: Schema = {"type": "object", "properties": members}
        if required := [name for name in members if types.is_required(kind, name, annotations[name][0])]:
            schema["required"] = required
        # A dataclass without a docstring gets its signature as one.
        if kind.__doc__ and not kind.__doc__.startswith(f"{kind.__name__}("):
            schema["description"] = inspect.cleandoc(kind.__doc__)
        return schema

    def _by_library(self, kind: Any) -> Schema:
        """Adds a library's schema. Its definitions get a suffix if one of their names is already taken by another type."""
        for suffix in _suffixes():
            schema, found = model_libraries.json_schema(kind, _DEFINITIONS, suffix, lambda inner: self.describe(inner, {}))
            found = {name + suffix: definition for name, definition in found.items()}
            if all(self.definitions.get(name, definition) == definition for name, definition in found.items()):
                break
        self.definitions |= found
        return schema


def _suffixes() -> Iterator[str]:
    return itertools.chain([""], map(str, itertools.count(2)))


def _reference(name: str) -> str:
    return _DEFINITIONS + quote(name)


def _tuple(items: list[Schema]) -> Schema:
    # `items` changes nothing here, but some MCP clients refuse an array without it.
    sizes = {"minItems": len(items), "maxItems": len(items)}
    return {"type": "array", **({"prefixItems": items} if items else {}), "items": {}, **sizes}


def _choice(choices: Sequence[Any]) -> Schema:
    values = decode(encode(list(choices), "a choice", lambda number, place: None))
    kinds = {type(value) for value in values}
    return {**(_SCALARS.get(kinds.pop(), {}) if len(kinds) == 1 else {}), "enum": values}

"""The part of JSON Schema that questions may use, checked by msgspec.

A question comes from an agent and its answer from a person: both are untrusted input. A full implementation of JSON Schema would
bring patterns with unbounded run time and references that are fetched from other hosts; forms need neither, and msgspec, which
checks everything else here, checks the rest in one pass and names the field.

Any other keyword is refused when the question is created, not ignored when it is answered.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache, reduce
from operator import or_
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from taskquorum.errors import InvalidError
from taskquorum_server.http.problems import from_decode

SCHEMAS_KEPT_MAX: Final = 256
"""Compiled schemas in memory; the least recently used one is evicted."""

_ANNOTATIONS: Final = frozenset({"$schema", "title", "description", "default", "examples"})
_BOUNDS: Final = {
    "string": {"minLength": "min_length", "maxLength": "max_length"},
    "array": {"minItems": "min_length", "maxItems": "max_length"},
    "integer": {"minimum": "ge", "maximum": "le"},
    "number": {"minimum": "ge", "maximum": "le"},
}
_PLAIN: Final = {"string": str, "integer": int, "number": float, "boolean": bool, "null": None}
_KEYWORDS: Final = _ANNOTATIONS | {
    "type", "enum", "properties", "required", "additionalProperties", "items", "minLength", "maxLength", "minItems", "maxItems",
    "minimum", "maximum",
}  # fmt: skip


@lru_cache(SCHEMAS_KEPT_MAX)
def decoder(schema: bytes, pointer: str = "") -> msgspec.json.Decoder[Any]:
    """Decoder that accepts the JSON that a schema describes. Raises InvalidError, which names the place below `pointer`, for an
    invalid schema and for unsupported keywords."""
    try:
        return msgspec.json.Decoder(_type(msgspec.json.decode(schema), pointer))
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidError(f"not a schema that can be checked: {str(error)[:200]}", field=pointer or None) from error


def check(schema: bytes, value: bytes, pointer: str = "") -> None:
    """Raises ProblemError, which names the field below `pointer`, unless the value is as the schema says."""
    try:
        decoder(schema).decode(value)
    except msgspec.DecodeError as error:
        raise from_decode(error, pointer) from error


def _type(schema: Any, pointer: str) -> Any:
    if schema is True:
        return Any
    if not isinstance(schema, Mapping):
        raise InvalidError("a schema is an object", field=pointer or None)
    for keyword in schema:
        if keyword not in _KEYWORDS:
            raise InvalidError(
                f"the keyword {keyword[:50]!r} is not supported (docs/people.md)", field=f"{pointer}/{keyword[:50]}"
            )
    if "enum" in schema:
        return _enum(schema["enum"], pointer)
    names = schema.get("type", "object" if "properties" in schema else None)
    if names is None:
        return Any
    kinds = names if isinstance(names, list) else [names]
    if not kinds or any(kind not in (*_PLAIN, "array", "object") for kind in kinds):
        raise InvalidError(
            "one of string, integer, number, boolean, null, array, object, or a list of them", field=f"{pointer}/type"
        )
    # Each kind once: schemas inside would be walked again for every repetition, at every level.
    return reduce(or_, (_one(kind, schema, pointer) for kind in dict.fromkeys(kinds)))


def _enum(values: Any, pointer: str) -> Any:
    if not isinstance(values, list) or not values or any(type(value) not in (str, int, type(None)) for value in values):
        raise InvalidError("a list of strings, integers and null", field=f"{pointer}/enum")
    return Literal[tuple(values)]


def _one(kind: str, schema: Mapping[str, Any], pointer: str) -> Any:
    if kind == "object":
        return _object(schema, pointer)
    bounds: dict[str, Any] = {}
    for keyword, name in _BOUNDS.get(kind, {}).items():
        if keyword in schema:
            bound = schema[keyword]
            if not isinstance(bound, int if "_length" in name else int | float) or isinstance(bound, bool):
                raise InvalidError("a number", field=f"{pointer}/{keyword}")
            bounds[name] = bound
    plain = list[_type(schema.get("items", True), f"{pointer}/items")] if kind == "array" else _PLAIN[kind]  # type: ignore[misc]
    return Annotated[plain, Meta(**bounds)] if bounds else plain


def _object(schema: Mapping[str, Any], pointer: str) -> Any:
    properties, required = schema.get("properties", {}), schema.get("required", [])
    if not isinstance(properties, Mapping):
        raise InvalidError("an object of schemas", field=f"{pointer}/properties")
    if not isinstance(required, list) or not all(isinstance(name, str) for name in required):
        raise InvalidError("a list of names", field=f"{pointer}/required")
    additional = schema.get("additionalProperties", True)
    names = [*properties, *(name for name in dict.fromkeys(required) if name not in properties)]
    if not names and additional is not False:
        return dict[str, _type(additional, f"{pointer}/additionalProperties")]  # type: ignore[misc]
    if not isinstance(additional, bool):
        raise InvalidError("true or false, where there are properties", field=f"{pointer}/additionalProperties")
    types = [_type(properties.get(name, True), f"{pointer}/properties/{name}") for name in names]
    return _struct(names, types, frozenset(required), closed=not additional)


def _struct(names: Sequence[str], types: Sequence[Any], required: frozenset[str], *, closed: bool) -> Any:
    """Members go by numbers inside, so that any name will do."""
    fields: list[Any] = [
        (f"m{position}", kind) if name in required else (f"m{position}", kind if kind is Any else kind | UnsetType, UNSET)
        for position, (name, kind) in enumerate(zip(names, types, strict=True))
    ]
    rename = {f"m{position}": name for position, name in enumerate(names)}
    return msgspec.defstruct("Answer", fields, kw_only=True, rename=rename, forbid_unknown_fields=closed)

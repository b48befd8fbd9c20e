"""Validates answers against the subset of JSON Schema that questions may use.

Both the schema (from an agent) and the answer (from a person) are untrusted. Full JSON Schema would allow patterns with unbounded
run time and references fetched from other hosts, and forms need neither. The supported subset is compiled to msgspec types, which
validate an answer in one pass and report the invalid field.

Unsupported keywords are rejected when the question is created, instead of being ignored when it is answered.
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
"""Maximum number of compiled schemas in the LRU cache."""
MEMBERS_MAX: Final = 500
"""Maximum total number of fields in a new question's schema. The limit exists because compiling a schema cannot be interrupted.
"""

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
    """Returns a decoder that accepts the JSON described by a schema.

    Raises InvalidError, with a field under `pointer`, if the schema is invalid or uses an unsupported keyword.
    """
    try:
        return msgspec.json.Decoder(_type(msgspec.json.decode(schema), pointer))
    except (TypeError, ValueError, RecursionError, NotImplementedError) as error:
        raise InvalidError(
            f"the schema is not valid: {str(error)[:200]}. See docs/guides/approvals.md for the supported keywords",
            field=pointer or None,
        ) from error


def check_size(schema: bytes, pointer: str) -> None:
    """Raises InvalidError if the schema names more than `MEMBERS_MAX` fields in `properties` and `required`."""
    members = 0
    waiting = [msgspec.json.decode(schema)]
    while waiting:
        if isinstance(part := waiting.pop(), dict):
            properties = found if isinstance(found := part.get("properties"), dict) else {}
            required = found if isinstance(found := part.get("required"), list) else []
            members += len({*properties, *(name for name in required if isinstance(name, str))})
            waiting += [*properties.values(), part.get("items"), part.get("additionalProperties")]
    if members > MEMBERS_MAX:
        raise InvalidError(
            f"a schema can name at most {MEMBERS_MAX} fields, got {members}. Split it into several questions", field=pointer
        )


def check(schema: bytes, value: bytes, pointer: str = "") -> None:
    """Raises ProblemError, with a field under `pointer`, if the value does not match the schema."""
    try:
        decoder(schema).decode(value)
    except msgspec.DecodeError as error:
        raise from_decode(error, pointer, value) from error


def _type(schema: Any, pointer: str) -> Any:
    if schema is True:
        return Any
    if not isinstance(schema, Mapping):
        raise InvalidError('a schema must be a JSON object, such as {"type": "boolean"}', field=pointer or None)
    for keyword in schema:
        if keyword not in _KEYWORDS:
            raise InvalidError(
                f"the schema keyword {keyword[:50]!r} is not supported. Remove it; docs/guides/approvals.md lists the "
                "supported keywords",
                field=f"{pointer}/{keyword[:50]}",
            )
    if "enum" in schema:
        return _enum(schema["enum"], pointer)
    names = schema.get("type", "object" if "properties" in schema else None)
    if names is None:
        return Any
    kinds = names if isinstance(names, list) else [names]
    if not kinds or any(kind not in (*_PLAIN, "array", "object") for kind in kinds):
        raise InvalidError(
            "type must be one of string, integer, number, boolean, null, array and object, or a list of them",
            field=f"{pointer}/type",
        )
    # Ignore repeated names in a `type` list. Otherwise each repetition would compile the nested schemas again, which takes
    # exponential time when it is done at every level.
    return reduce(or_, (_one(kind, schema, pointer) for kind in dict.fromkeys(kinds)))


def _enum(values: Any, pointer: str) -> Any:
    if not isinstance(values, list) or not values or any(type(value) not in (str, int, type(None)) for value in values):
        raise InvalidError("enum must be a non-empty list of strings, integers or null", field=f"{pointer}/enum")
    return Literal[tuple(values)]


def _one(kind: str, schema: Mapping[str, Any], pointer: str) -> Any:
    if kind == "object":
        return _object(schema, pointer)
    bounds: dict[str, Any] = {}
    for keyword, name in _BOUNDS.get(kind, {}).items():
        if keyword in schema:
            bound = schema[keyword]
            if not isinstance(bound, int if "_length" in name else int | float) or isinstance(bound, bool):
                raise InvalidError(
                    f"{keyword} must be {'an integer' if '_length' in name else 'a number'}, got {str(bound)[:50]!r}",
                    field=f"{pointer}/{keyword}",
                )
            bounds[name] = bound
    plain = list[_type(schema.get("items", True), f"{pointer}/items")] if kind == "array" else _PLAIN[kind]  # type: ignore[misc]
    return Annotated[plain, Meta(**bounds)] if bounds else plain


def _object(schema: Mapping[str, Any], pointer: str) -> Any:
    properties = schema.get("properties", {})
    required = schema.get("required", [])
    if not isinstance(properties, Mapping):
        raise InvalidError("properties must be an object that maps field names to schemas", field=f"{pointer}/properties")
    if not isinstance(required, list) or not all(isinstance(name, str) for name in required):
        raise InvalidError("required must be a list of field names", field=f"{pointer}/required")
    additional = schema.get("additionalProperties", True)
    names = [*properties, *(name for name in dict.fromkeys(required) if name not in properties)]
    if not names and additional is not False:
        return dict[str, _type(additional, f"{pointer}/additionalProperties")]  # type: ignore[misc]
    if not isinstance(additional, bool):
        raise InvalidError(
            "additionalProperties must be true or false in a schema that has properties or required",
            field=f"{pointer}/additionalProperties",
        )
    types = [_type(properties.get(name, True), f"{pointer}/properties/{name}") for name in names]
    return _struct(names, types, frozenset(required), closed=not additional)


def _struct(names: Sequence[str], types: Sequence[Any], required: frozenset[str], *, closed: bool) -> Any:
    """Builds a Struct type for an object.

    Its attributes are numbered, so that JSON field names need not be Python identifiers.
    """
    fields: list[Any] = [
        (f"m{position}", kind) if name in required else (f"m{position}", kind if kind is Any else kind | UnsetType, UNSET)
        for position, (name, kind) in enumerate(zip(names, types, strict=True))
    ]
    rename = {f"m{position}": name for position, name in enumerate(names)}
    return msgspec.defstruct("Answer", fields, kw_only=True, rename=rename, forbid_unknown_fields=closed)

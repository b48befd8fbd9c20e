"""Turns published task types into tools, and the arguments of such a tool into task data. This module does no I/O.

A tool's arguments must be an object, and one of them is `key`. If the task's data is an object with named fields, those fields
are the other arguments. Any other data is passed in the argument `data`.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Collection, Iterable, Mapping
from hashlib import blake2b
from typing import Any, Final

import msgspec
from msgspec import UNSET, Raw, UnsetType

from taskquorum.errors import InvalidError
from taskquorum_server.features.mcp.arguments import ANY_JSON, KEY_DESCRIPTION, Arguments, Data, Key, TaskArguments
from taskquorum_server.features.task_types.data_check import DEFINITIONS, DataCheck
from taskquorum_server.features.task_types.meta_schema import mistake_in
from taskquorum_server.http.bodies import decode
from taskquorum_server.http.field_types import empty_object

NAME_LENGTH_MAX: Final = 47
"""Model providers allow 64 characters in a tool's name, and clients add a prefix such as `mcp__taskquorum__`."""
_FORBIDDEN: Final = re.compile(r"[^A-Za-z0-9_-]")
_SUFFIX: Final = re.compile(r"_[0-9a-f]{8}\Z")
_KEY_SCHEMA: Final = {"type": "string", "minLength": 1, "maxLength": 255, "description": KEY_DESCRIPTION}
_FLAT_KEYWORDS: Final = frozenset(
    {"type", "properties", "required", "additionalProperties", "title", "description", "$schema", "$comment", *DEFINITIONS}
)
"""The keywords whose meaning does not change when the property `key` is added to a schema."""
_DATA_KEYWORDS: Final = frozenset({"const", "default", "enum", "examples"})
"""The keywords that hold data instead of schemas."""
_NAMING_KEYWORDS: Final = frozenset(
    {"properties", "patternProperties", "dependentSchemas", "dependentRequired", "dependencies", *DEFINITIONS}
)
"""The keywords that hold an object whose keys are names instead of keywords."""


class _Wrapped(Arguments):
    data: Data = msgspec.field(default_factory=empty_object)
    key: Key | UnsetType = UNSET


_wrapped: Final = msgspec.json.Decoder(_Wrapped)
_fields: Final = msgspec.json.Decoder(dict[str, Raw])


# ---- names ----


def tool_names(task_types: Iterable[str], reserved: Collection[str]) -> dict[str, str]:
    """Maps tool names to task types.

    A task type keeps its name if that is valid and not reserved. Otherwise, its name gets a suffix that depends only on the task
    type, so a tool's name does not change when other types are published.
    """
    names: dict[str, str] = {}
    for task_type in sorted(task_types, key=lambda name: (is_usable(name, reserved), name)):
        name = task_type
        while name in names or not is_usable(name, reserved):
            suffix = blake2b(name.encode(), digest_size=4).hexdigest()
            name = f"{_FORBIDDEN.sub('_', task_type)[: NAME_LENGTH_MAX - len(suffix) - 1]}_{suffix}"
        names[name] = task_type
    return names


def may_be_generated(name: str) -> bool:
    """Returns whether a tool's name may differ from that of its task type."""
    return _SUFFIX.search(name) is not None


def is_usable(name: str, reserved: Collection[str]) -> bool:
    return len(name) <= NAME_LENGTH_MAX and not _FORBIDDEN.search(name) and name not in reserved


# ---- schemas ----


def input_schema(schema: Mapping[str, Any] | None) -> dict[str, Any]:
    """Returns the input schema of the tool for a task type whose data has this schema."""
    if schema is not None and _is_flat(schema):
        # The legacy versions do not allow `true` or `false` as the schema of an argument.
        fields = {name: _typed({} if part is True else part) for name, part in schema["properties"].items()}
        return {**schema, "properties": {**fields, "key": _KEY_SCHEMA}}
    if not schema:
        data = {"description": "The task's input. It can be any JSON value.", **ANY_JSON}
        return {"type": "object", "properties": {"data": data, "key": _KEY_SCHEMA}, "additionalProperties": False}
    data = dict(schema) if "$id" in schema else _moved(schema)  # References in a schema with an `$id` are relative to it.
    hoisted = {name: data.pop(name) for name in ("$schema", *DEFINITIONS) if name in data and "$id" not in schema}
    if not isinstance(hoisted.get("$schema", ""), str):
        del hoisted["$schema"]
    properties = {"data": _typed(data), "key": _KEY_SCHEMA}
    return {"type": "object", "properties": properties, "required": ["data"], "additionalProperties": False, **hoisted}


@functools.lru_cache(maxsize=512)
def listed_schema(stored: bytes) -> Raw | None:
    """Returns `input_schema` for the JSON of a stored schema, or None if that is invalid, which would break the whole list."""
    if mistake_in(stored):
        return None
    schema = input_schema(msgspec.json.decode(stored))
    return Raw(msgspec.json.encode(_without_header_keyword(schema)))


def _without_header_keyword(part: Any) -> Any:
    """Removes the keyword `x-mcp-header` from a schema.

    The keyword makes clients copy an argument into an `Mcp-Param-*` header. A gateway could then trust that header, although the
    node does not compare it with the body.
    """
    if isinstance(part, list):
        return [_without_header_keyword(item) for item in part]
    if not isinstance(part, dict):
        return part
    kept = {}
    for keyword, value in part.items():
        if keyword in _DATA_KEYWORDS:
            kept[keyword] = value
        elif keyword in _NAMING_KEYWORDS and isinstance(value, dict):
            kept[keyword] = {name: _without_header_keyword(schema) for name, schema in value.items()}
        elif keyword != "x-mcp-header":
            kept[keyword] = _without_header_keyword(value)
    return kept


def _typed(part: dict[str, Any]) -> dict[str, Any]:
    return part | ANY_JSON if part.keys().isdisjoint(("type", "anyOf", "oneOf", "allOf", "$ref", "enum", "const")) else part


def _is_flat(schema: Mapping[str, Any]) -> bool:
    """Returns whether the data's fields can be the tool's arguments."""
    fields = schema.get("properties")
    required = schema.get("required", [])
    return (
        schema.get("type") == "object"
        and _FLAT_KEYWORDS.issuperset(schema)
        and isinstance(schema.get("$schema", ""), str)
        and isinstance(fields, dict)
        and all(part is True or isinstance(part, dict) for part in fields.values())
        and isinstance(required, list)
        and all(isinstance(name, str) for name in required)
        and "key" not in (*fields, *required)
        and (b'"$ref"' not in msgspec.json.encode(schema) or _moved(schema) == schema)
    )


def _moved(part: Any) -> Any:
    """Rewrites the references in a schema that becomes the property `data`. Its definitions stay at the root."""
    if isinstance(part, list):
        return [_moved(item) for item in part]
    if not isinstance(part, Mapping):
        return part
    moved = {name: _moved(value) for name, value in part.items()}
    target = part.get("$ref")
    if isinstance(target, str) and target[:2] in ("#", "#/") and f"{target}/".split("/")[1] not in DEFINITIONS:
        moved["$ref"] = f"#/properties/data{target[1:]}"
    return moved


# ---- arguments ----


def task_arguments(task_type: str, schema: Mapping[str, Any] | None, arguments: bytes) -> TaskArguments:
    """Converts a tool's arguments to those of `run_task`. Raises InvalidError if they do not match the schema."""
    fields = decode(_fields, arguments)
    pointer = "/data"
    if schema is not None and _is_flat(schema):
        key = {"key": fields.pop("key")} if "key" in fields else {}
        arguments = msgspec.json.encode({"data": fields, **key})
        pointer = ""
    elif schema and "data" not in fields:
        raise InvalidError("the argument 'data' is missing. Pass the task's input in it", code="missing_field", field="/data")
    given = decode(_wrapped, arguments)
    DataCheck(schema).check(bytes(given.data), pointer)
    return TaskArguments(task_type, given.data, given.key)

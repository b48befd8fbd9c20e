"""Builds the error messages for an unknown field or an invalid value in a request body, including a suggestion for the fix."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from difflib import get_close_matches
from functools import lru_cache
from typing import Any, Final

import msgspec
from msgspec import Raw

NAMES_SHOWN_MAX: Final = 8
NESTING_MAX: Final = 2
"""Number of levels of nested objects that are searched for a misplaced field."""
VALUE_TEXT_BYTES_MAX: Final = 16 << 10
"""An error message only quotes the invalid value if the request's JSON is at most this long, because finding the value means
parsing the JSON again.
"""
_VALUE_SHOWN_MAX: Final = 50
_SIMILARITY_MIN: Final = 0.8
"""Minimum name similarity (0 to 1) for suggesting that an unknown field is a misspelling of a field in a nested object."""

_SYNONYMS: Final = {
    **dict.fromkeys(("payload", "args", "kwargs", "input", "params"), "task_data"),
    "depends_on": "dependencies",
    "retries": "retry",
    "max_retries": "max_attempts",
}
"""Field names from other task queues, with the names that this API uses."""
_TYPES: Final = {
    "int": "an integer",
    "float": "a number",
    "str": "a string",
    "bool": "a boolean",
    "array": "an array",
    "object": "an object",
    "datetime": "a time string",
}
_TIME: Final = "an RFC 3339 time with a time zone, such as 2030-01-31T12:00:00Z"
_UUID: Final = re.compile(r"Expected `str` (of length [<>]= 36|matching regex '\^\[0-9a-fA-F\]\{8\}.*)")
_WRONG_TYPE: Final = re.compile(r"Expected `([^`]+)`, got `(\w+)`")
_BOUND: Final = re.compile(r"Expected `(\w+)` (of length )?([<>])= (\S+)")
_PATTERN: Final = re.compile(r"Expected `str` matching regex (.+)")
_ENUM: Final = re.compile(r"Invalid enum value (.+)")
_DURATION: Final = re.compile(r'"(\d{1,12}(?:\.\d{1,3})?) ?(ms|s|secs?|seconds?|m|mins?|minutes?|h|hours?)"')
_UNIT_MS: Final = {"s": 1000, "m": 60_000, "h": 3_600_000}
_decode_object: Final = msgspec.json.Decoder(dict[str, Raw]).decode
_decode_array: Final = msgspec.json.Decoder(list[Raw]).decode

Schema = Mapping[str, Any]


# ---- unknown fields ----


@lru_cache(256)
def unknown_field(shape: Any, path: tuple[str, ...], name: str) -> str:
    """Returns a sentence that suggests a fix for the unknown field `name` in the object at `path` of a body of type `shape`."""
    here = _schemas_at(shape, path)
    names = _names(here)
    nested = _nested_fields(shape, here)
    meant = _SYNONYMS[name] if _SYNONYMS.get(name) in (*names, *nested) else name
    if meant in names:
        return f"Did you mean {meant!r}?"
    if meant not in nested:
        if path and name in _names(_schemas_at(shape, path[:-1])):
            return f"Move it out of {path[-1]!r}, into the enclosing object"
        meant = next(iter(get_close_matches(name, [*names, *nested], 1, _SIMILARITY_MIN)), name)
    if meant in nested and meant not in names:
        parents = " or ".join(repr(parent) for parent in nested[meant])
        example = next(iter(nested[meant].values())).replace("@", f'{{"{meant}": ...}}')
        return f"{'It' if meant == name else f'Did you mean {meant!r}? That field'} belongs under {parents}, as in {example}"
    if near := get_close_matches(name, names, 1):
        return f"Did you mean {near[0]!r}?"
    if 0 < len(names) <= NAMES_SHOWN_MAX:
        return f"The valid fields are {', '.join(names)}"
    return "Remove it, or move your own data into 'task_data'" if "task_data" in names else "Remove it"


def _nested_fields(shape: Any, schemas: Sequence[Schema]) -> dict[str, dict[str, str]]:
    """Finds the fields of all objects nested in `schemas`, so that an error can say where a misplaced field belongs.

    Returns a map from field name to {path of the containing object: example JSON}. In the example, `@` is a placeholder for that
    object. If a name occurs at several depths, only the shallowest is kept.
    """
    found: dict[str, dict[str, str]] = {}
    level = [("", "@", schema) for schema in schemas]
    for _ in range(NESTING_MAX):
        below = []
        for path, example, schema in level:
            for name, field in schema.get("properties", {}).items():
                for part in _alternatives(shape, field):
                    inner = example.replace("@", f'{{"{name}": [@]}}' if "items" in part else f'{{"{name}": @}}')
                    objects = _alternatives(shape, part.get("items", part))
                    below += [(f"{path}.{name}".lstrip("."), inner, one) for one in objects]
        shallower = set(found)
        for path, example, schema in below:
            for name in schema.get("properties", {}).keys() - shallower:
                found.setdefault(name, {})[path] = example
        level = below
    return found


def _names(schemas: Sequence[Schema]) -> list[str]:
    return sorted({name for schema in schemas for name in schema.get("properties", ())})


def _schemas_at(shape: Any, path: Sequence[str]) -> list[Schema]:
    """Returns the JSON schemas that the value at `path` may match."""
    found = _alternatives(shape, _json_schema(shape)[0])
    for step in path:
        below = [one.get("properties", {}).get(step) or one.get("items") or one.get("additionalProperties") for one in found]
        found = [part for schema in below if isinstance(schema, dict) for part in _alternatives(shape, schema)]
    return found


def _alternatives(shape: Any, schema: Schema) -> list[Schema]:
    """Resolves references and flattens `anyOf`. A reference to a schema outside `shape` resolves to the empty schema."""
    if "$ref" in schema:
        return _alternatives(shape, _json_schema(shape)[1].get(schema["$ref"].rpartition("/")[2], {}))
    return [part for one in schema["anyOf"] for part in _alternatives(shape, one)] if "anyOf" in schema else [schema]


@lru_cache(256)
def _json_schema(shape: Any) -> tuple[Schema, Mapping[str, Schema]]:
    [root], components = msgspec.json.schema_components([shape])
    return root, components


# ---- invalid values ----


def invalid_value(message: str, field: str, value: str, choices: Sequence[Any] = ()) -> str:
    """Rewords a msgspec validation message as "FIELD must be X, got Y". Other messages are returned unchanged.

    Args:
        message: The message without its path.
        field: A description of the field, such as its name.
        value: The invalid value as JSON, or "" if it is not known.
        choices: The valid values of an enum.
    """
    if field == "parent_task_id":
        return (
            "parent_task_id must be null, because only a running task can give itself children. Call ctx.expand or ctx.call in "
            "that task (POST /api/v1/tasks/{id}/expand), or submit the tasks as one graph"
        )
    if _UUID.fullmatch(message):
        rule = "be a UUID of 36 characters, such as 0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"
    elif "datetime" in message and ("RFC3339" in message or "timezone" in message or "got `" in message):
        rule = f"be {_TIME}"
    elif found := _WRONG_TYPE.fullmatch(message):
        rule = "be " + " or ".join(_TYPES.get(kind, kind) for kind in found[1].split(" | "))
        if field.endswith("_ms") and "int" in found[1]:
            return f"{field} must be a whole number of milliseconds, got {value or _TYPES.get(found[2], found[2])}{_in_ms(value)}"
        value = value or _TYPES.get(found[2], found[2])
    elif found := _BOUND.fullmatch(message):
        bound = f"{'at most' if found[3] == '<' else 'at least'} {found[4]}"
        unit = {"str": "character", "array": "item"}.get(found[1], "field") + ("" if found[4] == "1" else "s")
        rule = f"have {bound} {unit}" if found[2] else f"be {bound}"
    elif found := _PATTERN.fullmatch(message):
        rule = f"match the pattern {found[1]}"
    elif found := _ENUM.fullmatch(message):
        rule = f"be one of {', '.join(map(str, choices))}" if choices else "be one of the values that its schema lists"
        value = value or found[1][:_VALUE_SHOWN_MAX]
    else:
        return message
    return f"{field} must {rule}" + (f", got {value}" if value else "")


def enum_values(shape: Any, path: Sequence[str]) -> list[Any]:
    """Returns the valid values of the enum at `path` of a body of type `shape`."""
    return [value for schema in _schemas_at(shape, path) for value in schema.get("enum", ())]


def value_at(text: bytes, path: Sequence[str]) -> str:
    """Returns the start of the JSON value at `path`, or "" if it cannot be found cheaply."""
    if len(text) > VALUE_TEXT_BYTES_MAX:
        return ""
    try:
        for step in path:
            text = bytes(_decode_array(text)[int(step)] if step.isdigit() else _decode_object(text)[step])
    except LookupError, ValueError, msgspec.DecodeError, RecursionError:
        return ""
    shown = re.sub(r"\s*\n\s*", " ", text.decode(errors="replace").strip())
    return shown if len(shown) <= _VALUE_SHOWN_MAX else shown[:_VALUE_SHOWN_MAX] + "…"


def _in_ms(value: str) -> str:
    """Returns a sentence that shows how to write a duration such as `"30s"` in milliseconds."""
    if found := _DURATION.fullmatch(value):
        return f". Write {int(Decimal(found[1]) * (1 if found[2] == 'ms' else _UNIT_MS[found[2][0]]))}, without quotes"
    return ". For example, write 30000 without quotes for 30 seconds"

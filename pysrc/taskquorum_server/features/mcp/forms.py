"""Turns a task's question into an elicitation form, and the filled-in form into the answer. This module does no I/O.

A form is a flat object of strings, numbers, booleans and choices. A question whose answer is an object gets one form field for
each of its fields, and any other question gets the single field `answer`. A value that a form cannot express is typed as JSON.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec
from msgspec import Raw

from taskquorum.errors import InvalidError

_BOUNDS: Final[Mapping[str, tuple[str, ...]]] = {
    "string": ("minLength", "maxLength"),
    "integer": ("minimum", "maximum"),
    "number": ("minimum", "maximum"),
    "boolean": (),
}
_DEFAULTS: Final[Mapping[str, tuple[type, ...]]] = {
    "string": (str,),
    "integer": (int,),
    "number": (int, float),
    "boolean": (bool,),
}
_SCHEMA_SHOWN_MAX: Final = 500


def form(prompt: str, schema: Any) -> dict[str, Any]:
    """Returns the request that asks the client to show a question to its user."""
    fields, required = _fields(schema) or ({"answer": schema}, ["answer"])
    shown = {name: _control(part) or _text_control(part) for name, part in fields.items()}
    requested = {"type": "object", "properties": shown, "required": required}
    return {"method": "elicitation/create", "params": {"mode": "form", "message": prompt, "requestedSchema": requested}}


def answer(schema: Any, content: Mapping[str, Raw]) -> bytes:
    """Returns the JSON of the answer in a filled-in form. Raises InvalidError if the form lacks it."""
    if found := _fields(schema):
        fields, required = found
        # Clients send an optional field that was left blank as null or as an empty string.
        given = [
            name for name in fields if name in content and (name in required or bytes(content[name]) not in (b"null", b'""'))
        ]
        return msgspec.json.encode({name: _value(fields[name], content[name]) for name in given})
    if "answer" not in content:
        raise InvalidError("the form's field 'answer' is missing. Fill it in", code="missing_field", field="/answer")
    if not schema and bytes(content["answer"]).lower() == b'"no"':  # As a string, a refusal would be true in Python.
        raise InvalidError('enter false to refuse, or "no" in quotes if you mean that text', field="/answer")
    return bytes(_value(schema, content["answer"]))


def _fields(schema: Any) -> tuple[dict[str, Any], list[str]] | None:
    """Returns the fields and the required names of a schema for an object, or None if it names no fields."""
    if not isinstance(schema, dict) or schema.get("type", "object") != "object" or not schema.get("properties"):
        return None
    required = list(dict.fromkeys(schema.get("required", ())))
    return {**schema["properties"], **{name: True for name in required if name not in schema["properties"]}}, required


def _control(schema: Any) -> dict[str, Any] | None:
    """Returns the form field that holds a value of this schema as it is, or None if there is no such field."""
    if not isinstance(schema, dict):
        return None
    kind = schema.get("type")
    if "enum" in schema:
        if not all(isinstance(choice, str) for choice in schema["enum"]):
            return None
        kind = "string"
        limits = {"enum": schema["enum"]}
    elif isinstance(kind, str) and kind in _BOUNDS:
        limits = {name: schema[name] for name in _BOUNDS[kind] if name in schema}
    else:
        return None
    default = {"default": schema["default"]} if type(schema.get("default")) in _DEFAULTS[kind] else {}
    return {"type": kind, **_captions(schema), **limits, **default}


def _text_control(schema: Any) -> dict[str, Any]:
    captions = _captions(schema) if isinstance(schema, dict) else {}
    if isinstance(schema, dict) and not schema.keys().isdisjoint(("type", "enum", "properties")):
        rules = msgspec.json.encode({name: value for name, value in schema.items() if name not in captions}).decode()
        hint = f"Enter JSON that matches {rules[:_SCHEMA_SHOWN_MAX]}"
    else:
        hint = "Enter true or false for a yes-or-no question. Otherwise, enter text or JSON."
    return {"type": "string", **captions, "description": f"{captions.get('description', '')} {hint}".strip()}


def _captions(schema: Mapping[str, Any]) -> dict[str, str]:
    return {name: schema[name] for name in ("title", "description") if isinstance(schema.get(name), str)}


def _value(schema: Any, entered: Raw) -> Raw:
    """Returns the value of one form field. Text that was to be JSON and is not JSON stays a string."""
    if _control(schema) is not None:
        return entered
    try:
        return msgspec.json.decode(msgspec.json.decode(entered, type=str), type=Raw)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return entered

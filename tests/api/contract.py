"""Validates responses against /openapi.json.

`fake.Api` validates every response that a test receives, which keeps the OpenAPI document accurate. A field that is missing from
the schema also counts as an error, because generated clients would drop it.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from datetime import datetime
from functools import cache
from typing import Any

from jsonschema import Draft202012Validator, FormatChecker
from jsonschema.exceptions import best_match

from taskquorum.errors import ProblemError
from taskquorum_server.http.openapi import published
from taskquorum_server.http.routing import Router
from taskquorum_server.routes import ROUTES

FORMATS = FormatChecker(())


@FORMATS.checks("date-time", ValueError)
def _is_moment(value: object) -> bool:
    return not isinstance(value, str) or datetime.fromisoformat(value).tzinfo is not None


def closed(schema: Any) -> Any:
    """Returns a copy of the schema in which objects with declared properties allow no additional ones."""
    if isinstance(schema, list):
        return [closed(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    shown = {name: closed(item) for name, item in schema.items()}
    if isinstance(schema.get("properties"), dict) and "type" in schema:
        shown.setdefault("additionalProperties", False)
    return shown


@cache
def _published() -> tuple[Router, Mapping[str, Any]]:
    return Router(ROUTES), closed(published(ROUTES, "1", guarded=True))


@cache
def _validator(method: str, path: str, status: str, media: str) -> Draft202012Validator | None:
    """Returns the validator for a response, or None if its body is free-form text.

    Raises:
        AssertionError: If the OpenAPI document does not describe this status or media type.
    """
    document = _published()[1]
    answers = document["paths"][path.replace(":path}", "}")][method.lower()]["responses"]
    answer = answers.get(status) or (answers["default"] if status >= "400" else None)
    assert answer is not None, f"{method} {path}: the status {status} is not described"
    if "content" not in answer:
        return None
    assert media in answer["content"], f"{method} {path}: {status} as {media} is not described"
    schema = answer["content"][media]["schema"]
    if not media.endswith(("json", "ndjson")) or schema == {"type": "string"}:
        return None
    return Draft202012Validator({**schema, "components": document["components"]}, format_checker=FORMATS)


def ref(shape: str) -> Mapping[str, Any]:
    return {"$ref": f"#/components/schemas/{shape}"}


def filled(shape: str | Mapping[str, Any], given: Any = None) -> Any:
    """Builds a value that matches a schema, using empty values for the required fields that `given` lacks.

    `shape` is a schema or the name of a schema in /openapi.json.
    """
    schemas = _published()[1]["components"]["schemas"]
    schema = schemas[shape] if isinstance(shape, str) else shape
    while "$ref" in schema:
        schema = schemas[schema["$ref"].rpartition("/")[2]]
    if "anyOf" in schema:
        null, *others = sorted(schema["anyOf"], key=lambda part: part.get("type") != "null")
        return given if given is None or null.get("type") != "null" else filled(others[0], given)
    match schema.get("type"):
        case "object":
            members, given = schema.get("properties", {}), given or {}
            wanted = {name: filled(members[name], given.get(name)) for name in schema.get("required", ())}
            return wanted | {name: filled(members.get(name, {}), value) for name, value in given.items()}
        case "array":
            return [filled(schema["items"], item) for item in given or ()]
        case "string" if given is None:
            return "2026-01-01T00:00:00Z" if schema.get("format") == "date-time" else schema.get("enum", ("",))[0]
        case "integer" | "number" | "boolean" if given is None:
            return False if schema["type"] == "boolean" else schema.get("minimum", 0)
    return given


def completed(shape: str, text: bytes) -> bytes:
    """Prepends the missing required fields to a JSON object and leaves the existing fields unchanged, byte for byte."""
    given = json.loads(text)
    missing = json.dumps({name: value for name, value in filled(shape).items() if name not in given})[1:-1].encode()
    return b"{" + missing + (b"," if missing and given else b"") + text.strip()[1:]


def faults(method: str, path: str, status: int, content_type: str, body: bytes) -> Iterator[str]:
    """Yields each way in which a response violates the OpenAPI document. `path` must not include a query string."""
    method = "GET" if method == "HEAD" else method
    try:
        match = _published()[0].match(path)
    except ProblemError:
        return  # The path is malformed, so the OpenAPI document cannot describe it.
    route = None if match is None else match[0].get(method)
    if route is None:
        return
    try:
        validator = _validator(method, route.path, str(status), content_type.partition(";")[0])
    except AssertionError as fault:
        yield str(fault)
        return
    if validator is None or not body:
        return
    lines = body.splitlines() if "ndjson" in content_type else [body]
    for line in lines:
        for error in validator.iter_errors(json.loads(line)):
            deepest = best_match([error]) or error
            yield f"{method} {route.path} {status}: {deepest.json_path}: {deepest.message[:300]}"

"""Generates the OpenAPI 3.1 document from the route table and the schemas, so that it cannot go out of date."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec import inspect

from taskquorum.common.protocol import BATCH_ITEMS_MAX
from taskquorum_server.http.field_docstrings import field_docstrings
from taskquorum_server.http.field_types import MONEY_TEXT_SCHEMA
from taskquorum_server.http.problem_answers import Problem
from taskquorum_server.http.routing import Lines, OneOf, Route

_REF: Final = "#/components/schemas/{name}"
_PARAMETER = re.compile(r"\{(\w+)(:path)?\}")
_HEADERS: Final[Mapping[str, Mapping[str, Any]]] = {
    "If-Match": {"pattern": '^(\\*|(W/)?"[0-9]{1,19}")$'},
    "Last-Event-ID": {"pattern": "^[0-9]{1,18}$"},
    "Taskquorum-Min-Revision": {"pattern": "^[0-9]{1,18}$"},
    "Idempotency-Key": {"minLength": 1, "maxLength": 255},
}
"""JSON Schema constraints for the values of request headers."""
_STATUS: Final = {200: "OK", 201: "Created", 202: "Accepted", 206: "Partial content", 308: "Permanent redirect"}


def document(routes: Sequence[Route], version: str) -> dict[str, Any]:
    """Builds the OpenAPI document for the routes."""
    types = _types(routes)
    schemas, components = msgspec.json.schema_components(types, ref_template=_REF)
    _complete(types, schemas, components)
    for component in components.values():
        # `max_cost` also accepts a string such as "0.50 USD". Its type does not say so, because the string is converted to an
        # integer before decoding, so add it to the schema here.
        component.get("properties", {}).get("max_cost", {}).get("anyOf", []).append(MONEY_TEXT_SCHEMA)
    by_type = {_key(kind): schema for kind, schema in zip(types, schemas, strict=True)}
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        path = _PARAMETER.sub(r"{\1}", route.path)
        paths.setdefault(path, {})[route.method.lower()] = _operation(route, by_type)
    return {
        "openapi": "3.1.0",
        "info": {"title": "taskquorum", "version": version, "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"}},
        "paths": paths,
        "components": {"schemas": components, "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}}},
    }


def published(routes: Sequence[Route], version: str, *, guarded: bool) -> dict[str, Any]:
    """Builds the document that a node serves, which adds alternative media types and 304 responses to `document`.

    If `guarded` is false, the token is marked as optional so that generated clients do not require one.
    """
    shown = document(routes, version)
    for route in routes:
        operation = shown["paths"][_PARAMETER.sub(r"{\1}", route.path)][route.method.lower()]
        if not guarded:
            operation["security"].append({})
        for media in route.media:
            operation["responses"]["200"]["content"][media] = {"schema": {"type": "string"}}
        if route.method == "GET" and "If-None-Match" in route.headers:
            operation["responses"]["304"] = {"description": "Not modified since the given ETag"}
    return shown


def _complete(types: Sequence[Any], schemas: Sequence[Any], components: Mapping[str, Any]) -> None:
    """Adds details that msgspec omits but client generators need: the format of times, the type of enums, and the
    descriptions of fields.
    """
    structs: set[str] = set()

    def complete(kind: inspect.Type, schema: Mapping[str, Any]) -> None:
        parts = {part.get("type"): part for part in schema.get("anyOf", (schema,))}
        for one in kind.types if isinstance(kind, inspect.UnionType) else (kind,):
            match one:
                case inspect.DateTimeType():
                    parts["string"]["format"] = "date-time"
                case inspect.ListType(item_type=item):
                    complete(item, parts["array"]["items"])
                case inspect.DictType(value_type=value) if "additionalProperties" in parts["object"]:
                    complete(value, parts["object"]["additionalProperties"])
                case inspect.StructType(cls=cls, fields=fields) if cls.__name__ not in structs:
                    structs.add(cls.__name__)
                    docstrings = field_docstrings(cls)
                    for field in fields:
                        shown = components[cls.__name__]["properties"][field.encode_name]
                        if field.name in docstrings:
                            shown["description"] = docstrings[field.name]
                        complete(field.type, shown)

    def type_enumerations(schema: Any) -> None:
        for inner in schema.values() if isinstance(schema, dict) else schema:
            if isinstance(inner, dict | list):
                type_enumerations(inner)
        if isinstance(schema, dict) and all(isinstance(value, str) for value in schema.get("enum", (None,))):
            schema["type"] = "string"

    for kind, schema in zip(inspect.multi_type_info(types), schemas, strict=True):
        complete(kind, schema)
    type_enumerations([*schemas, components])


def _types(routes: Sequence[Route]) -> list[Any]:
    found: dict[str, Any] = {_key(Problem): Problem}
    for route in routes:
        for shape in (*route.answers.values(), route.body):
            if isinstance(shape, Lines):
                shape = shape.line
            if shape not in (None, bytes) and not isinstance(shape, str):
                for kind in shape.types if isinstance(shape, OneOf) else (shape,):
                    found[_key(kind)] = kind
    return list(found.values())


def _key(kind: Any) -> str:
    return repr(kind)


def _schema(shape: Any, schemas: Mapping[str, Any]) -> Any:
    if not isinstance(shape, OneOf):
        return schemas[_key(shape)]
    single = [schemas[_key(kind)] for kind in shape.types]
    array = {"type": "array", "items": {"anyOf": single}, "maxItems": BATCH_ITEMS_MAX}
    return {"anyOf": [*single, array] if shape.array else single}


def _operation(route: Route, schemas: Mapping[str, Any]) -> dict[str, Any]:
    operation: dict[str, Any] = {
        "operationId": route.name,
        "summary": route.summary,
        "tags": [route.tag],
        "responses": _answers(route, schemas),
        # With access control on, the token needs any one of these scopes.
        "security": [] if route.permission.open else [{"token": [scope]} for scope in route.permission.scopes],
    }
    in_path = {"type": "string", "format": "uuid"} if route.subject == "task" else {"type": "string"}
    parameters = [{"name": name, "in": "path", "required": True, "schema": in_path} for name, _ in _PARAMETER.findall(route.path)]
    for query in route.query.values():
        parameter: dict[str, Any] = {"name": query.name, "in": "query", "required": False, "schema": dict(query.schema)}
        if query.schema.get("type") == "array":
            parameter |= {"style": "form", "explode": False}
        if query.description:
            parameter["description"] = query.description
        parameters.append(parameter)
    for name, description in route.headers.items():
        text: Mapping[str, Any] = {"enum": ["*"]} if name == "If-None-Match" and route.method != "GET" else _HEADERS.get(name, {})
        header = {"name": name, "in": "header", "required": False, "schema": {"type": "string", **text}}
        parameters.append({**header, "description": description})
    if parameters:
        operation["parameters"] = parameters
    if route.body is bytes:
        binary = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
        operation["requestBody"] = {"required": route.body_required, "content": binary}
    elif route.body is not None:
        content = {"application/json": {"schema": _schema(route.body, schemas)}}
        if route.ndjson:
            content["application/x-ndjson"] = {"schema": {"type": "string"}}
        operation["requestBody"] = {"required": route.body_required, "content": content}
    return operation


def _answers(route: Route, schemas: Mapping[str, Any]) -> dict[str, Any]:
    answers: dict[str, Any] = {}
    for status, answer in route.answers.items():
        if isinstance(answer, str):
            content = {answer: {"schema": {"type": "string"}}}
        elif isinstance(answer, Lines):
            content = {"application/x-ndjson": {"schema": _schema(answer.line, schemas)}}
        else:
            content = {"application/json": {"schema": _schema(answer, schemas)}}
        answers[str(status)] = {"description": _STATUS[status], "content": content}
    answers["default"] = {
        "description": "An error, as a problem document (RFC 9457)",
        "content": {"application/problem+json": {"schema": schemas[_key(Problem)]}},
    }
    return answers

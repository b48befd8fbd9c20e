"""Example requests for every route, generated from the API's own OpenAPI document and used as seeds."""

import functools
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple
from urllib.parse import urlencode

from taskquorum_server.http import openapi
from taskquorum_server.http.routing import Route
from taskquorum_server.routes import ROUTES

TASK_ID = "00000000-0000-4000-8000-000000000001"
NAME = "a"
TASKS = [
    {"name": "a", "task_type": "a", "task_data": {"n": 1}},
    {"name": "b", "task_type": "a", "dependencies": ["a"], "labels": {"k": "v"}},
    {"name": "c", "task_type": "a", "dependencies": ["a", "b"]},
]
TEMPLATE = {
    "parameters": {"p": {"type": "integer", "default": 1}, "q": {"type": "any", "default": [1]}},
    "graph": {"tasks": [{"name": "a", "task_type": "a", "priority": {"$param": "p"}, "task_data": {"q": {"$param": "q"}}}]},
}
_WRITTEN = {
    "submit_task": [{"tasks": TASKS}, [{"task_type": "a"}, {"tasks": TASKS}]],
    "expand_task": [{"agent_id": NAME, "epoch": 1, "tasks": TASKS}],
    "put_template": [TEMPLATE],
    "put_schedule": [{"task": {"task_type": "a"}, "cron": "0 3 1 1 *", "timezone": "Europe/Berlin"}],
}
"""Hand-written request bodies whose parts refer to each other, which a schema cannot express."""
_DEPTH_MAX = 6


class Example(NamedTuple):
    """One request. `body` is None for a request without one."""

    route: Route
    target: str
    body: Any


def requests() -> Iterator[Example]:
    """Yields the smallest request of each route, and that request with each optional parameter or field added."""
    for route in ROUTES:
        path = _path(route)
        operation = _document()["paths"].get(route.path.replace(":path", ""), {}).get(route.method.lower(), {})
        schema = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema")
        bodies = [*(_values(schema, 0) if schema else ()), *_WRITTEN.get(route.name, ())] or [None]
        yield from (Example(route, path, body) for body in bodies)
        for name, parameter in route.query.items():
            value = next(_values(parameter.schema, 1))
            text = ",".join(value) if isinstance(value, list) else str(value)
            yield Example(route, f"{path}?{urlencode({name: text})}", bodies[0])


@functools.cache
def _document() -> dict[str, Any]:
    return openapi.document(ROUTES, "0")


def _path(route: Route) -> str:
    values = {"{id}": TASK_ID if route.subject == "task" else NAME, "{sha256}": "0" * 64, "{offset}": "0"}
    return "/".join(values.get(part, NAME) if part.startswith("{") else part for part in route.path.split("/"))


def _values(schema: Mapping[str, Any], depth: int) -> Iterator[Any]:
    """Yields values that fit a schema, the smallest first."""
    kind = schema.get("type")
    if "$ref" in schema:
        yield from _values(_document()["components"]["schemas"][schema["$ref"].rpartition("/")[2]], depth)
    elif alternatives := schema.get("anyOf") or schema.get("oneOf"):
        for alternative in alternatives:
            yield from _values(alternative, depth)
    elif "enum" in schema:
        yield from schema["enum"]
    elif kind == "object":
        yield from _objects(schema, depth)
    elif kind == "array" and "prefixItems" in schema:
        yield [next(_values(item, depth + 1)) for item in schema["prefixItems"]]
    elif kind == "array":
        yield from ([item] for item in _values(schema.get("items", {}), depth + 1))
    elif kind in ("integer", "number"):
        yield max(schema.get("minimum", 1), min(1, schema.get("maximum", 1)))
    elif kind == "string":
        is_uuid = schema.get("format") == "uuid" or schema.get("minLength") == len(TASK_ID)
        yield TASK_ID if is_uuid else "2030-01-01T00:00:00Z" if schema.get("format") == "date-time" else NAME
    else:
        yield {"boolean": True, "null": None}.get(str(kind), {"n": 1})


def _objects(schema: Mapping[str, Any], depth: int) -> Iterator[Any]:
    fields = schema.get("properties", {})
    smallest = {name: next(_values(fields[name], depth + 1)) for name in schema.get("required", ())}
    yield smallest
    if isinstance(schema.get("additionalProperties"), dict):
        fields = {**fields, NAME: schema["additionalProperties"]}
    for name, field in fields.items() if depth < _DEPTH_MAX else ():
        # The fields of a nested task are already varied in the body of a single task.
        for value in _values(field, _DEPTH_MAX if name == "tasks" else depth + 2):
            if smallest.get(name) != value:
                yield {**smallest, name: value}

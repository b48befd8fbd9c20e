"""Makes docs/api.md from the route table, as `/openapi.json` is made: see `generated.py`."""

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

from generated import cell, linked, wrapped

from taskquorum.common.release import release
from taskquorum_server.http.openapi import document
from taskquorum_server.routes import ROUTES

INTRODUCTION: Final = """# HTTP API

All calls with their bodies. Any node answers any request; each serves this reference with the shapes of all answers as `/docs`,
and as `/openapi.json` (OpenAPI 3.1), from which clients can be generated. Their functions have the stable names under
*operation*.

| subject | rule |
|---|---|
| access | the token needs one of the scopes named, where [access control](access.md) is on |
| refusals | problem documents (RFC 9457) with a stable [`code`](errors.md); 429, 503 and 507 come with `Retry-After` |
| compatibility | later releases may add fields to answers: ignore those that you do not know |
| reads | linearizable unless `consistency=local`; the header `Taskquorum-Revision` says at which revision |
| caching | an answer's `ETag`, sent back as `If-None-Match`, gets 304 while nothing has changed |
| `HEAD` | as `GET`, without the body; not for streams |
| streams | server-sent events, which continue after the `Last-Event-ID` that is sent |
| repeats | an `Idempotency-Key` belongs to a request of the same bytes |

Your own JSON (task data, results, checkpoints, keys) is returned as it was sent. What readers would change is refused, with its
place: integers beyond 64 bits and numbers over 1.7e308 (422 `number_out_of_range`: send them as text), half a surrogate pair, and
more than 64 levels. JavaScript reads integers exactly up to 2⁵³. If a field occurs twice, the last one counts. Values and
messages may contain `\\u0000`, names may not.
"""
EMPTY: Final = {"$ref": "#/components/schemas/EmptyBody"}


def _type(schema: Mapping[str, Any]) -> str:
    """A shape in a few words: a link to a body's own table, or a type with its bounds."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}](#{name.lower()})"
    if "anyOf" in schema:
        return " or ".join(dict.fromkeys(_type(one) for one in schema["anyOf"]))
    if "enum" in schema:
        return ", ".join(f"`{value}`" for value in schema["enum"])
    kind = schema.get("type", "any JSON")
    if kind == "array":
        return f"list of {_type(schema.get('items', {}))}"
    if kind == "object" and schema.get("additionalProperties"):
        values = schema["additionalProperties"]
        return f"object of {_type(values)}" if isinstance(values, Mapping) else "object"
    unit, low, high = (" characters", "minLength", "maxLength") if kind == "string" else ("", "minimum", "maximum")
    if low not in schema and high not in schema:
        return str(kind)
    bounds = dict.fromkeys((str(schema.get(low, "")), str(schema.get(high, ""))))
    return f"{kind}, {'…'.join(bounds)}{unit}"


def _references(value: Any) -> Iterator[str]:
    """Names of all shapes that a shape mentions."""
    if isinstance(value, Mapping):
        if "$ref" in value:
            yield value["$ref"].rpartition("/")[2]
        for one in value.values():
            yield from _references(one)
    elif isinstance(value, list):
        for one in value:
            yield from _references(one)


def _calls(paths: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    by_tag: dict[str, list[str]] = {}
    for path, methods in paths.items():
        for method, operation in methods.items():
            query = ", ".join(f"`{item['name']}`" for item in operation.get("parameters", ()) if item["in"] == "query")
            body = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema")
            scopes = " or ".join(scope for need in operation["security"] for scope in need["token"]) or "none"
            told = "" if body is None or body == EMPTY else _type(body)
            cells = (
                f"`{method.upper()} {path}`",
                f"`{operation['operationId']}`",
                cell(linked(operation["summary"])),
                told,
                query,
                scopes,
            )
            by_tag.setdefault(operation["tags"][0], []).append(f"| {' | '.join(cells)} |")
    for tag, rows in by_tag.items():
        yield f"\n## {tag.capitalize()}\n\n| call | operation | does | body | query | scope |\n|---|---|---|---|---|---|"
        yield from rows


def _bodies(shown: Mapping[str, Any]) -> Iterator[str]:
    """A table for each shape that can be sent."""
    schemas, sent = shown["components"]["schemas"], []
    found = [name for path in shown["paths"].values() for one in path.values() for name in _references(one.get("requestBody"))]
    while found:
        name = found.pop()
        if name not in sent:
            sent.append(name)
            found += _references(schemas[name])
    yield "\n## Bodies\n\nA field without a default must be given. Unknown fields are refused."
    for name in sorted(sent):
        shape = schemas[name]
        if not shape.get("properties"):
            continue
        yield f"\n### {name}\n"
        if shape.get("description"):
            yield wrapped(linked(shape["description"])) + "\n"
        yield "| field | type | default |\n|---|---|---|"
        for field, schema in shape["properties"].items():
            given = "none" if schema.get("default") is None else f"`{json.dumps(schema['default'])}`"
            yield f"| `{field}` | {cell(_type(schema))} | {'' if field in shape.get('required', ()) else cell(given)} |"


def page() -> str:
    """The page's text."""
    shown = document(ROUTES, release())
    return "\n".join([INTRODUCTION.rstrip("\n"), *_calls(shown["paths"]), *_bodies(shown)]) + "\n"

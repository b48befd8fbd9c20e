"""Generates docs/reference/api.md from the same OpenAPI document that a node serves as `/openapi.json`."""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from taskquorum.common.release import release
from taskquorum_server.http.openapi import document
from taskquorum_server.routes import ROUTES
from tools.docs.markdown import linked, table, wrapped

INTRODUCTION: Final = """# HTTP API

This page lists every endpoint and the request bodies that it accepts. For an introduction with `curl`, read the
[HTTP guide](../guides/http.md).

You can send any request to any node. Each node also serves this reference, including the schemas of all responses, as a web page
at `/docs` and as an OpenAPI 3.1 document at `/openapi.json`. If you generate a client from that document, its functions are named
after the operation ids below, which stay the same between releases.

## Conventions

- **Access.** If [access control](../operations/access.md) is on, the token needs one of the scopes listed for the endpoint.
- **Errors.** A rejected request gets a problem document (RFC 9457) with a stable [`code`](errors.md). Responses with status 429,
  503 or 507 have a `Retry-After` header.
- **Retries.** Send an `Idempotency-Key` header to make a request safe to retry. The retry must have the same JSON value as its
  body, but the order of the fields may differ.
- **Reads.** Reads are linearizable unless you pass `consistency=local`. The `Taskquorum-Revision` header gives the revision of
  the state that was read or written. If you know a revision that is new enough, such as that of your own write, send it as
  `Taskquorum-Min-Revision` to a route that takes `consistency`. The read is then not linearizable: a node that has the revision
  and is in contact with a leader responds from its own state. Any other node makes a linearizable read. `consistency=local`
  ignores the header.
- **Caching.** Send a response's `ETag` back as `If-None-Match` to get status 304 if nothing has changed.
- **Streams.** Streams use server-sent events. To resume a stream, send the id of the last event as `Last-Event-ID`.
- **`HEAD`.** Every `GET` endpoint except streams also supports `HEAD`.
- **Compatibility.** Later releases may add fields to responses. Ignore fields that you do not know.

### Your JSON values

Task data, results, checkpoints and the values of keys are returned exactly as you sent them. The API rejects values that a JSON
parser could change, and the error shows where the value is:

- Integers that need more than 64 bits, and numbers above 1.7e308, get 422 `number_out_of_range`. Send them as strings.
  JavaScript reads integers exactly only up to 2⁵³.
- A string must not contain half of a surrogate pair.
- A value must not be nested more than 64 levels deep.

If a field occurs twice, the last value is used. Values and messages may contain `\\u0000`, but names may not.
"""
HEADINGS: Final = {"state": "Keys, leases and locks", "operator": "Administration", "process": "Health and documentation"}
"""Headings for the OpenAPI tags that would be unclear as they are."""
EMPTY: Final = {"$ref": "#/components/schemas/EmptyBody"}


def _type(schema: Mapping[str, Any]) -> str:
    """Describes a schema briefly, as a link to its own table or as a type with its range."""
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return f"[{name}](#{name.lower()})"
    if "anyOf" in schema:
        return " or ".join(dict.fromkeys(_type(one) for one in schema["anyOf"]))
    if "enum" in schema:
        return "one of " + ", ".join(f"`{value}`" for value in schema["enum"])
    kind = schema.get("type", "any JSON")
    if kind == "array":
        items = schema.get("items", {})
        return f"array of ({_type(items)})" if "anyOf" in items else f"array of {_type(items)}"
    if kind == "object" and schema.get("additionalProperties"):
        values = schema["additionalProperties"]
        return f"map of {_type(values)}" if isinstance(values, Mapping) else "object"
    unit, low, high = (" characters", "minLength", "maxLength") if kind == "string" else ("", "minimum", "maximum")
    if low not in schema and high not in schema:
        return str(kind)
    if low not in schema:
        bounds = f"at most {schema[high]:,}"
    elif high not in schema:
        bounds = f"at least {schema[low]:,}"
    else:
        bounds = f"{schema[low]:,}" if schema[low] == schema[high] else f"{schema[low]:,} to {schema[high]:,}"
    return f"{kind} ({bounds}{unit.removesuffix('s') if bounds in ('1', 'at least 1') else unit})"


def _references(value: Any) -> Iterator[str]:
    """Yields the names of all schemas that a schema refers to."""
    if isinstance(value, Mapping):
        if "$ref" in value:
            yield value["$ref"].rpartition("/")[2]
        for one in value.values():
            yield from _references(one)
    elif isinstance(value, list):
        for one in value:
            yield from _references(one)


def _endpoint(method: str, path: str, operation: Mapping[str, Any]) -> Iterator[str]:
    yield f"\n### `{method.upper()} {path}`\n\n{wrapped(linked(operation['summary']).rstrip('.') + '.')}\n"
    scopes = " or ".join(f"`{scope}`" for need in operation["security"] for scope in need["token"])
    yield f"- Operation id: `{operation['operationId']}`\n- Scope: {scopes or 'none needed'}"
    body = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema")
    if body not in (None, EMPTY):
        yield f"- Body: {_type(body)}"
    rows = [
        (f"`{item['name']}`" + (" (header)" if item["in"] == "header" else ""), _type(item["schema"]), _description(item))
        for item in operation.get("parameters", ())
        if item["in"] != "path"
    ]
    if rows:
        yield "\n" + _described(("Parameter", "Type"), rows)


def _description(item: Mapping[str, Any]) -> str:
    """Returns the description of a parameter or field. That of a nullable field is inside one of its alternatives."""
    return linked(next((one["description"] for one in (item, *item.get("anyOf", ())) if "description" in one), ""))


def _described(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Returns a table of rows that end with a description. The column is left out if all descriptions are empty."""
    if any(row[-1] for row in rows):
        return table((*columns, "Description"), rows)
    return table(columns, [row[:-1] for row in rows])


def _endpoints(paths: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    by_tag: dict[str, list[str]] = {}
    for path, methods in paths.items():
        for method, operation in methods.items():
            by_tag.setdefault(operation["tags"][0], []).extend(_endpoint(method, path, operation))
    for tag, lines in by_tag.items():
        yield f"\n## {HEADINGS.get(tag, tag.capitalize())}"
        yield from lines


def _bodies(shown: Mapping[str, Any]) -> Iterator[str]:
    """Yields a section for each schema that can occur in a request body."""
    schemas, sent = shown["components"]["schemas"], []
    found = [name for path in shown["paths"].values() for one in path.values() for name in _references(one.get("requestBody"))]
    while found:
        name = found.pop()
        if name not in sent:
            sent.append(name)
            found += _references(schemas[name])
    yield "\n## Request bodies\n\nA request is rejected if its body has a field that is not listed here."
    for name in sorted(sent):
        shape = schemas[name]
        if not shape.get("properties"):
            continue
        yield f"\n### {name}\n"
        if shape.get("description"):
            yield wrapped(linked(shape["description"])) + "\n"
        rows = []
        for field, schema in shape["properties"].items():
            default = "none" if schema.get("default") is None else f"`{json.dumps(schema['default'])}`"
            required = field in shape.get("required", ())
            rows.append((f"`{field}`", _type(schema), "*required*" if required else default, _description(schema)))
        yield _described(("Field", "Type", "Default"), rows)


def page() -> str:
    shown = document(ROUTES, release())
    return "\n".join([INTRODUCTION.rstrip("\n"), *_endpoints(shown["paths"]), *_bodies(shown)]) + "\n"

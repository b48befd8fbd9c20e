"""How a feature writes down its routes: one `route` for each call of the API, with all that OpenAPI says of it."""

from __future__ import annotations

from typing import Any, Final

from taskquorum.common.protocol import API_BASE, BODY_BYTES_MAX
from taskquorum_server.auth.access import Permission
from taskquorum_server.http import lists, query
from taskquorum_server.http.field_types import DocumentDeleted
from taskquorum_server.http.routing import Handler, Route

_SLACK: Final = 4096
"""Room around a payload of its largest size."""


def queries(*parameters: query.Query) -> dict[str, query.Query]:
    """A route's query parameters by name."""
    return {parameter.name: parameter for parameter in parameters}


LOCAL: Final = queries(query.CONSISTENCY)
OF_TENANT: Final = queries(query.TENANT)
PAGE: Final = (query.LIMIT, query.CURSOR, query.COUNT, query.CONSISTENCY)
IDEMPOTENCY: Final = {"Idempotency-Key": "The same key and body replays status and answer; another body is refused."}
EVENTS: Final = ("text/event-stream",)
"""With `follow`."""
RESUMES: Final = {"Last-Event-ID": "The `id` of the last message seen: the stream goes on after it."}
SEEN: Final = {"If-None-Match": "The `ETag` of an answer before: 304 if nothing has changed."}
CONDITIONS: Final = {"If-Match": 'The key\'s revision in quotes: "7".', "If-None-Match": "`*`: only if there is no such key."}


def route(name: str, method: str, path: str, handler: Handler, summary: str, tag: str, answers: Any, **more: Any) -> Route:
    """A call below the base path. `permission` is required: what the call needs of a token."""
    if "body" in more:
        more.setdefault("body_bytes_max", BODY_BYTES_MAX + _SLACK)
    return Route(name, method, API_BASE + path, handler, summary, tag, answers=answers, **more)


def document_routes(
    path: str,
    kind: Any,
    body: Any,
    shown: Any,
    what: str,
    *,
    read: Permission,
    write: Permission,
    list_all: Permission | None = None,
) -> tuple[Route, ...]:
    """Routes to write, read, delete and list one kind of documents; `list_all` where a list needs another permission than a
    single one."""
    tenant = (query.TENANT,) if kind.scoped else ()
    name, one = path[1:-1], path + "/{id}"
    return (
        route(
            f"put_{name}", "PUT", one, kind.put, f"Write a {what}", "operator", {200: shown, 201: shown},
            query=queries(*tenant), headers=CONDITIONS, body=body, body_required=True, permission=write,
        ),
        route(
            f"get_{name}", "GET", one, kind.get, f"Read a {what}", "operator", {200: shown},
            query=queries(*tenant, query.CONSISTENCY), headers=SEEN, permission=read,
        ),
        route(
            f"delete_{name}", "DELETE", one, kind.delete, f"Delete a {what}", "operator", {200: DocumentDeleted},
            query=queries(*tenant), headers=CONDITIONS, permission=write,
        ),
        route(
            f"list_{name}s", "GET", path, kind.listing, f"List {name}s by name", "operator", {200: lists.list_type(shown)},
            query=queries(*tenant, *PAGE), permission=list_all or read,
        ),
    )  # fmt: skip

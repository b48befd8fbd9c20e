"""Helpers with which features declare their routes, including the information that OpenAPI needs."""

from __future__ import annotations

from typing import Any, Final

from taskquorum.common.protocol import API_BASE, BODY_BYTES_MAX, MIN_REVISION_HEADER
from taskquorum_server.auth.access import Permission
from taskquorum_server.http import lists, query
from taskquorum_server.http.field_types import DocumentDeleted
from taskquorum_server.http.routing import Handler, Route

_SLACK: Final = 4096
"""Extra bytes allowed in a body for the JSON that surrounds a payload of the maximum size."""


def queries(*parameters: query.Query) -> dict[str, query.Query]:
    """Returns a route's query parameters, keyed by name."""
    return {parameter.name: parameter for parameter in parameters}


LOCAL: Final = queries(query.CONSISTENCY)
OF_TENANT: Final = queries(query.TENANT)
PAGE: Final = (query.LIMIT, query.CURSOR, query.COUNT, query.CONSISTENCY)
IDEMPOTENCY: Final = {
    "Idempotency-Key": "A retry with the same key returns the original response, or is rejected if its body differs."
}
EVENTS: Final = ("text/event-stream",)
"""The media type of routes that stream when `follow` is set."""
RESUMES: Final = {"Last-Event-ID": "The `id` of the last message received. The stream resumes after it."}
SEEN: Final = {"If-None-Match": "The `ETag` of an earlier response. If nothing has changed, the response is a 304."}
_MIN_REVISION: Final = {MIN_REVISION_HEADER: "A revision that is new enough, in digits. It can save asking the leader."}
CONDITIONS: Final = {
    "If-Match": 'The key\'s revision in quotes, such as "7", or `*` for any revision of a key that exists.',
    "If-None-Match": "With `*`, the request succeeds only if the object does not exist.",
}


def route(name: str, method: str, path: str, handler: Handler, summary: str, tag: str, answers: Any, **more: Any) -> Route:
    """Declares a route under the API's base path. `more` must include the `permission` that a token needs."""
    if "body" in more:
        more.setdefault("body_bytes_max", BODY_BYTES_MAX + _SLACK)
    if query.CONSISTENCY in more.get("query", {}).values():
        more["headers"] = {**more.get("headers", {}), **_MIN_REVISION}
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
    read_query: tuple[query.Query, ...] = (),
    list_query: tuple[query.Query, ...] = (),
) -> tuple[Route, ...]:
    """Returns the routes that write, read, delete and list one kind of document.

    `list_all` is the permission for listing, if it differs from `read`.
    """
    tenant = (query.TENANT,) if kind.scoped else ()
    name = path[1:-1]
    one = path + "/{id}"
    return (
        route(
            f"put_{name}", "PUT", one, kind.put, f"Create or replace a {what}", "operator", {200: shown, 201: shown},
            query=queries(*tenant), headers=CONDITIONS, body=body, body_required=True, permission=write,
        ),
        route(
            f"get_{name}", "GET", one, kind.get, f"Read a {what}", "operator", {200: shown},
            query=queries(*tenant, query.CONSISTENCY, *read_query), headers=SEEN, permission=read,
        ),
        route(
            f"delete_{name}", "DELETE", one, kind.delete, f"Delete a {what}", "operator", {200: DocumentDeleted},
            query=queries(*tenant), headers=CONDITIONS, permission=write,
        ),
        route(
            f"list_{name}s", "GET", path, kind.listing, f"List {name}s, ordered by name", "operator",
            {200: lists.list_type(shown)},
            query=queries(*tenant, *PAGE, *list_query), permission=list_all or read,
        ),
    )  # fmt: skip

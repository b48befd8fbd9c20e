"""Routes for sessions."""

from __future__ import annotations

from typing import Final

from taskquorum.common.protocol import LIST_LIMIT_MAX
from taskquorum_server.auth.permissions import LOOKS, OPERATES, READS
from taskquorum_server.features.sessions import handlers, schema
from taskquorum_server.http import lists, query
from taskquorum_server.http.field_types import INTEGER_MAX, DocumentDeleted
from taskquorum_server.http.route_table import OF_TENANT, PAGE, queries, route

_SELECTION: Final = (
    query.integer("after", 0, INTEGER_MAX, "Return only the items that follow the item with this number."),
    query.integer("before", 0, INTEGER_MAX, "Return only the items that precede the item with this number."),
    query.integer("last", 0, INTEGER_MAX, "Return only this many of the newest items. With `before`, it counts back from there."),
    query.integer("limit", 1, LIST_LIMIT_MAX, "Number of items per page. Defaults to the maximum."),
)

ROUTES: Final = (
    route(
        "list_sessions", "GET", "/sessions", handlers.listing, "List sessions, ordered by name", "tasks",
        {200: lists.list_type(schema.SessionShown)}, query=queries(query.TENANT, *PAGE), permission=READS,
    ),
    route(
        "get_session", "GET", "/sessions/{id}", handlers.get, "Read a session and its state", "tasks", {200: schema.SessionShown},
        query=queries(query.TENANT, query.CONSISTENCY), permission=LOOKS,
    ),
    route(
        "get_session_items", "GET", "/sessions/{id}/items", handlers.items, "Read a session's items", "tasks",
        {200: schema.SessionItems}, query=queries(query.TENANT, query.CONSISTENCY, *_SELECTION), permission=LOOKS,
    ),
    route(
        "delete_session", "DELETE", "/sessions/{id}", handlers.delete, "Delete a session with its turns", "tasks",
        {200: DocumentDeleted}, query=OF_TENANT, permission=OPERATES,
    ),
)  # fmt: skip

"""Routes for sessions."""

from __future__ import annotations

from typing import Final

from taskquorum.common.protocol import LIST_LIMIT_MAX
from taskquorum_server.auth.permissions import LOOKS, OPERATES, READS, SUBMITS
from taskquorum_server.features.sessions import handlers, schema
from taskquorum_server.http import lists, query
from taskquorum_server.http.field_types import INTEGER_MAX, DocumentDeleted
from taskquorum_server.http.route_table import IDEMPOTENCY, OF_TENANT, PAGE, queries, route

_SELECTION: Final = (
    query.integer("after", 0, INTEGER_MAX, "Return only the items that follow the item with this number."),
    query.integer("before", 0, INTEGER_MAX, "Return only the items that precede the item with this number."),
    query.integer("last", 0, INTEGER_MAX, "Return only this many of the newest items. With `before`, it counts back from there."),
    query.integer("limit", 1, LIST_LIMIT_MAX, "Number of items per page. Defaults to the maximum."),
)
_ORDER: Final = query.choice("order", ("name", "used"), "With `used`, the latest comes first. At most 10,000 sessions may match.")
_AFTER: Final = query.integer("after", 0, INTEGER_MAX, "Wait until the session's `revision` differs from this, or it is gone.")
_FORCE: Final = query.boolean("force", "Kill unfinished turns, and delete the turns' forks. `wait_ms` defaults to 20 seconds.")

ROUTES: Final = (
    route(
        "list_sessions", "GET", "/sessions", handlers.listing, "List sessions", "tasks",
        {200: lists.list_type(schema.SessionShown)}, query=queries(query.TENANT, query.PREFIX, _ORDER, *PAGE),
        permission=READS,
    ),
    route(
        "get_session", "GET", "/sessions/{id}", handlers.get, "Read a session and its state", "tasks", {200: schema.SessionShown},
        query=queries(query.TENANT, query.CONSISTENCY, _AFTER, query.WAIT_MS), permission=LOOKS,
    ),
    route(
        "get_session_items", "GET", "/sessions/{id}/items", handlers.items, "Read a session's items", "tasks",
        {200: schema.SessionItems}, query=queries(query.TENANT, query.CONSISTENCY, *_SELECTION), permission=LOOKS,
    ),
    route(
        "update_session", "POST", "/sessions/{id}/updates", handlers.update, "Change a session without a turn", "tasks",
        {200: schema.SessionWritten}, query=OF_TENANT, headers=IDEMPOTENCY, body=schema.SessionWrite, body_required=True,
        permission=SUBMITS,
    ),
    route(
        "delete_session", "DELETE", "/sessions/{id}", handlers.delete, "Delete a session with its turns", "tasks",
        {200: DocumentDeleted, 202: schema.SessionDeleting}, query=queries(query.TENANT, _FORCE, query.WAIT_MS),
        permission=OPERATES,
    ),
)  # fmt: skip

"""Routes for locks."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import LOOKS, READS, SHARES
from taskquorum_server.features.locks import handlers, schema
from taskquorum_server.http import query
from taskquorum_server.http.route_table import OF_TENANT, PAGE, queries, route

ROUTES: Final = (
    route(
        "acquire_lock", "POST", "/locks/{name}/acquire", handlers.acquire,
        "Acquire a lock, or wait for it (docs/guides/locks.md)",
        "state", {200: schema.LockGranted}, query=OF_TENANT, body=schema.LockAcquire, body_required=True, permission=SHARES,
    ),
    route(
        "renew_lock", "POST", "/locks/{name}/renew", handlers.renew, "Renew a lock", "state",
        {200: schema.LockGranted}, query=OF_TENANT, body=schema.LockToken, body_required=True, permission=SHARES,
    ),
    route(
        "release_lock", "POST", "/locks/{name}/release", handlers.release, "Release a lock", "state",
        {200: schema.LockReleased}, query=OF_TENANT, body=schema.LockRelease, body_required=True, permission=SHARES,
    ),
    route(
        "get_lock", "GET", "/locks/{name}", handlers.get, "Get a lock with its holders and waiters",
        "state", {200: schema.Lock}, query=queries(query.TENANT, query.CONSISTENCY), permission=LOOKS,
    ),
    route(
        "list_locks", "GET", "/locks", handlers.listing, "List held locks",
        "state", {200: schema.LockList}, permission=READS,
        query=queries(query.text("prefix", 255, "Return only locks whose names begin with this."), query.TENANT, *PAGE),
    ),
)  # fmt: skip

"""Routes for the dashboard and its data."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import OPEN, READS
from taskquorum_server.features.dashboard import handlers
from taskquorum_server.http.route_table import SEEN, route
from taskquorum_server.http.routing import Route

ROUTES: Final = (
    route(
        "stream_live_page", "GET", "/ui/stream", handlers.stream, "Stream the dashboard's data",
        "cluster", {200: "text/event-stream"}, permission=READS,
    ),
    Route("open_live_page", "GET", "/ui", handlers.folder, "Redirect to the dashboard", "process", answers={308: "text/plain"},
        process_only=True, permission=OPEN,
    ),
    Route(
        "get_live_page", "GET", "/ui/{file:path}", handlers.file, "Get the dashboard (docs/operations/dashboard.md)",
        "process", answers={200: "text/html"},
        media=("text/css", "text/javascript", "image/svg+xml"), headers=SEEN, process_only=True, permission=OPEN,
        ignores_query=True,
    ),
)  # fmt: skip

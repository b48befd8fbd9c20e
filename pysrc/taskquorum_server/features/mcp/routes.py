"""The route for MCP clients."""

from __future__ import annotations

from typing import Any, Final

from taskquorum.common.mcp_wire import WAIT_MS_MAX
from taskquorum_server.auth.permissions import own_tenant
from taskquorum_server.features.mcp import handlers
from taskquorum_server.http import query
from taskquorum_server.http.route_table import queries
from taskquorum_server.http.routing import Route

ROUTES: Final = (
    Route(
        "call_mcp", "POST", "/mcp", handlers.mcp, "Send one MCP message (docs/integrations/mcp.md)", "tasks",
        query=queries(
            query.TENANT, query.integer("wait_ms", 0, WAIT_MS_MAX, "The longest time for which a tool waits for its task."),
        ),
        headers={"Idempotency-Key": "Used as the `key` of a tool call that has none."},
        body=dict[str, Any], body_required=True, answers={200: dict[str, Any], 202: "text/plain"},
        permission=own_tenant("read", "submit", "work", "operate"),
    ),
)  # fmt: skip

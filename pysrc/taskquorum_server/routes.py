"""The route table of the HTTP API, assembled from each feature's routes.

OpenAPI and docs/reference/api.md are generated from it.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from taskquorum.common.protocol import API_BASE
from taskquorum_server.auth.permissions import OPEN, all_tenants
from taskquorum_server.features.agents.routes import ROUTES as AGENTS
from taskquorum_server.features.blobs.routes import ROUTES as BLOBS
from taskquorum_server.features.budgets.routes import ROUTES as BUDGETS
from taskquorum_server.features.cluster import probes
from taskquorum_server.features.cluster.answers import Health
from taskquorum_server.features.cluster.routes import ROUTES as CLUSTER
from taskquorum_server.features.conflicts.routes import ROUTES as CONFLICTS
from taskquorum_server.features.dashboard.routes import ROUTES as DASHBOARD
from taskquorum_server.features.demand.routes import ROUTES as DEMAND
from taskquorum_server.features.documents.routes import ROUTES as DOCUMENTS
from taskquorum_server.features.human_input.routes import ROUTES as HUMAN_INPUT
from taskquorum_server.features.locks.routes import ROUTES as LOCKS
from taskquorum_server.features.mcp.routes import ROUTES as MCP
from taskquorum_server.features.output.routes import ROUTES as OUTPUT
from taskquorum_server.features.schedules.routes import ROUTES as SCHEDULES
from taskquorum_server.features.sessions.routes import ROUTES as SESSIONS
from taskquorum_server.features.sign_in.routes import ROUTES as SIGN_IN
from taskquorum_server.features.state.routes import ROUTES as STATE
from taskquorum_server.features.steps.routes import ROUTES as STEPS
from taskquorum_server.features.task_types.routes import ROUTES as TASK_TYPES
from taskquorum_server.features.tasks.routes import ROUTES as TASKS
from taskquorum_server.features.tokens.routes import ROUTES as TOKENS
from taskquorum_server.features.usage.routes import ROUTES as USAGE
from taskquorum_server.http import documentation
from taskquorum_server.http.routing import Route

_PROCESS: Final = tuple(
    Route(name, "GET", path, handler, summary, "process", answers=answers, permission=permission, process_only=True)
    for name, path, handler, summary, answers, permission in (
        # The probes need no token, because they reveal only whether the node is healthy and why not.
        ("get_health", "/healthz", probes.healthz, "Check that the process is alive", {200: Health}, OPEN),
        ("get_readiness", "/readyz", probes.readyz, "Check that the node is ready for requests", {200: Health}, OPEN),
        # Metrics need a token because they reveal other tenants' load. In Prometheus, set `authorization.credentials_file`.
        (
            "get_metrics",
            "/metrics",
            probes.metrics,
            "Get metrics for Prometheus",
            {200: "text/plain"},
            all_tenants("metrics", "read"),
        ),
        # The API description needs no token, because it contains no data.
        ("get_openapi", "/openapi.json", documentation.openapi, "Get the OpenAPI 3.1 document", {200: dict[str, Any]}, OPEN),
        ("get_docs", "/docs", documentation.docs, "Get the API reference as a web page", {200: "text/html"}, OPEN),
    )
)


def _both(routes: tuple[Route, ...]) -> tuple[Route, ...]:
    """Returns the routes both at the root and under the API's base path, for clients that know only the base path."""
    return (*routes, *(replace(route, name=f"{route.name}_v1", path=API_BASE + route.path) for route in routes))


ROUTES: Final = (
    *TASKS, *AGENTS, *STEPS, *HUMAN_INPUT, *STATE, *LOCKS, *CONFLICTS, *CLUSTER, *DASHBOARD, *DOCUMENTS, *BUDGETS, *TOKENS,
    *OUTPUT, *BLOBS, *DEMAND, *TASK_TYPES, *SCHEDULES, *SESSIONS, *SIGN_IN, *USAGE, *_both(MCP), *_both(_PROCESS),
)  # fmt: skip

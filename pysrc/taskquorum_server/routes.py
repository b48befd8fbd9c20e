"""The route table: every call of the HTTP API. OpenAPI and docs/api.md are made from it; each feature has its own part."""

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
from taskquorum_server.features.documents.routes import ROUTES as DOCUMENTS
from taskquorum_server.features.human_input.routes import ROUTES as HUMAN_INPUT
from taskquorum_server.features.locks.routes import ROUTES as LOCKS
from taskquorum_server.features.output.routes import ROUTES as OUTPUT
from taskquorum_server.features.state.routes import ROUTES as STATE
from taskquorum_server.features.steps.routes import ROUTES as STEPS
from taskquorum_server.features.tasks.routes import ROUTES as TASKS
from taskquorum_server.features.tokens.routes import ROUTES as TOKENS
from taskquorum_server.http import documentation
from taskquorum_server.http.routing import Route

_PROCESS: Final = tuple(
    Route(name, "GET", path, handler, summary, "process", answers=answers, permission=permission, process_only=True)
    for name, path, handler, summary, answers, permission in (
        # Probes have no secrets, and the answer says no more than yes, or why not.
        ("get_health", "/healthz", probes.healthz, "Whether the process works", {200: Health}, OPEN),
        ("get_readiness", "/readyz", probes.readyz, "Whether it should get requests", {200: Health}, OPEN),
        # Counters reveal the load of other tenants. Prometheus sends a token: `authorization: {credentials_file: …}`.
        ("get_metrics", "/metrics", probes.metrics, "Counters for Prometheus", {200: "text/plain"}, all_tenants("read")),
        # They describe the program, not what is in it.
        ("get_openapi", "/openapi.json", documentation.openapi, "This API as OpenAPI 3.1", {200: dict[str, Any]}, OPEN),
        ("get_docs", "/docs", documentation.docs, "This API as a page", {200: "text/html"}, OPEN),
    )
)


def _both(routes: tuple[Route, ...]) -> tuple[Route, ...]:
    """Health and documents answer below the base too, for clients that know only that."""
    return (*routes, *(replace(route, name=f"{route.name}_v1", path=API_BASE + route.path) for route in routes))


ROUTES: Final = (
    *TASKS, *AGENTS, *STEPS, *HUMAN_INPUT, *STATE, *LOCKS, *CONFLICTS, *CLUSTER, *DASHBOARD, *DOCUMENTS, *BUDGETS, *TOKENS,
    *OUTPUT, *BLOBS, *_both(_PROCESS),
)  # fmt: skip

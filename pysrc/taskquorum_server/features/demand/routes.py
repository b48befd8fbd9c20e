"""Routes for the demand for agents, and for the reports of pools."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import WORKS, own_tenant
from taskquorum_server.features.demand import handlers, schema
from taskquorum_server.features.task_types.agent_rights import TENANT
from taskquorum_server.http.route_table import queries, route

ROUTES: Final = (
    route(
        "get_demand", "GET", "/demand", handlers.get_demand, "Count the tasks that an agent of a given description could start",
        "agents", {200: schema.Demand}, query=queries(*schema.PARAMETERS, TENANT), permission=own_tenant("read", "work"),
    ),
    route(
        "put_pool_problem", "PUT", "/pools/{id}/problem", handlers.put_problem, "Report that a pool cannot start agents",
        "agents", {200: schema.PoolProblemChanged}, query=queries(TENANT), body=schema.PoolProblemBody, body_required=True,
        body_bytes_max=64 << 10, permission=WORKS,
    ),
    route(
        "delete_pool_problem", "DELETE", "/pools/{id}/problem", handlers.delete_problem, "Withdraw a pool's problem report",
        "agents", {200: schema.PoolProblemChanged}, query=queries(TENANT), permission=WORKS,
    ),
)  # fmt: skip

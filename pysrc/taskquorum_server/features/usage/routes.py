"""The route for today's totals."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import READS
from taskquorum_server.features.usage import today
from taskquorum_server.http import query
from taskquorum_server.http.route_table import queries, route

ROUTES: Final = (
    route(
        "get_usage", "GET", "/usage", today.get_usage, "Get today's outcomes and cost by task type and model", "tasks",
        {200: today.Usage}, query=queries(query.TENANT, query.CONSISTENCY), permission=READS,
    ),
)  # fmt: skip

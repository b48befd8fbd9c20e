"""The route for a schedule's latest runs. The schedules themselves are documents (`features/documents`)."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import READS
from taskquorum_server.features.schedules import runs
from taskquorum_server.http import query
from taskquorum_server.http.route_table import queries, route

ROUTES: Final = (
    route(
        "list_schedule_runs", "GET", "/schedules/{id}/runs", runs.list_runs, "List the latest tasks that a schedule submitted",
        "operator", {200: runs.ScheduleRuns}, query=queries(query.TENANT, query.CONSISTENCY), permission=READS,
    ),
)  # fmt: skip

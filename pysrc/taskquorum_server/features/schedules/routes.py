"""The routes for a schedule's runs. The schedules themselves are documents (`features/documents`)."""

from __future__ import annotations

from typing import Final

from taskquorum_server.auth.permissions import READS, SUBMITS
from taskquorum_server.features.documents.schema import ScheduleShown
from taskquorum_server.features.schedules import actions, runs
from taskquorum_server.features.tasks.answers import Submitted
from taskquorum_server.features.tasks.consequences import Consequences
from taskquorum_server.http import query
from taskquorum_server.http.route_table import IDEMPOTENCY, OF_TENANT, queries, route

ROUTES: Final = (
    route(
        "list_schedule_runs", "GET", "/schedules/{id}/runs", runs.list_runs, "List the latest tasks that a schedule submitted",
        "operator", {200: runs.ScheduleRuns}, query=queries(query.TENANT, query.CONSISTENCY), permission=READS,
    ),
    route(
        "pause_schedule", "POST", "/schedules/{id}/pause", actions.pause, "Stop a schedule from submitting tasks", "operator",
        {200: ScheduleShown}, query=OF_TENANT, permission=SUBMITS,
    ),
    route(
        "resume_schedule", "POST", "/schedules/{id}/resume", actions.resume, "Resume a paused schedule", "operator",
        {200: ScheduleShown}, query=OF_TENANT, permission=SUBMITS,
    ),
    route(
        "run_schedule", "POST", "/schedules/{id}/run", actions.run, "Submit an extra run of a schedule", "operator",
        {202: Submitted}, query=OF_TENANT, headers=IDEMPOTENCY, body=actions.ExtraRun, permission=SUBMITS,
    ),
    route(
        "preview_schedule_run", "GET", "/schedules/{id}/preview", actions.preview_run,
        "Show which runs an extra run would cancel", "operator", {200: Consequences}, query=OF_TENANT, permission=SUBMITS,
    ),
)  # fmt: skip

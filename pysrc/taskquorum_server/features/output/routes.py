"""Calls on a task's output."""

from __future__ import annotations

from typing import Final

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX
from taskquorum_server.auth.permissions import LOOKS, WORKS
from taskquorum_server.features.output import handlers, schema
from taskquorum_server.http.route_table import RESUMES, route

ROUTES: Final = (
    route(
        "watch_task_output", "GET", "/tasks/{id}/output", handlers.watch, "Watch what a task emits (docs/output.md)", "tasks",
        {200: "text/event-stream"}, headers=RESUMES, permission=LOOKS,
    ),
    route(
        "write_output", "POST", "/agents/{id}/output", handlers.write, "Send output of attempts to their watchers", "agents",
        {200: schema.OutputAnswer}, body=schema.OutputBody, body_required=True, body_bytes_max=BATCH_BODY_BYTES_MAX,
        permission=WORKS,
    ),
)  # fmt: skip

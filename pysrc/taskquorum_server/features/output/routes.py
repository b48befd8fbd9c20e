"""Routes for task output."""

from __future__ import annotations

from typing import Final

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX
from taskquorum_server.auth.permissions import LOOKS, WORKS
from taskquorum_server.features.output import handlers, schema
from taskquorum_server.features.output.follow_cursor import ID_CHARACTERS_MAX
from taskquorum_server.http import query
from taskquorum_server.http.route_table import RESUMES, queries, route

_AFTER: Final = query.text(
    "after",
    ID_CHARACTERS_MAX,
    "The `id` of an event after which to start, or `now`. `Last-Event-ID` takes precedence.",
    length_min=0,
)
_DESCENDANTS: Final = query.boolean("descendants", "Include the questions of the task's descendants.")

ROUTES: Final = (
    route(
        "watch_task_output", "GET", "/tasks/{id}/output", handlers.watch, "Stream a task's output (docs/guides/streaming.md)",
        "tasks",
        {200: "text/event-stream"}, headers=RESUMES, permission=LOOKS,
    ),
    route(
        "follow_task", "GET", "/tasks/{id}/follow", handlers.follow,
        "Stream a task's text, events, questions, waits and result (docs/guides/streaming.md)", "tasks",
        {200: "text/event-stream"}, query=queries(_AFTER, _DESCENDANTS), headers=RESUMES, permission=LOOKS,
    ),
    route(
        "write_output", "POST", "/agents/{id}/output", handlers.write, "Send the output of running attempts", "agents",
        {200: schema.OutputAnswer}, body=schema.OutputBody, body_required=True, body_bytes_max=BATCH_BODY_BYTES_MAX,
        permission=WORKS,
    ),
)  # fmt: skip

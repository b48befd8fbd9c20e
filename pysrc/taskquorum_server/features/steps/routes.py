"""Calls on a task's steps."""

from __future__ import annotations

from typing import Final

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX
from taskquorum_server.auth.permissions import LOOKS, WORKS
from taskquorum_server.features.steps import handlers, schema
from taskquorum_server.features.tasks.answers import TaskState
from taskquorum_server.http import query
from taskquorum_server.http.route_table import queries, route

ROUTES: Final = (
    route(
        "list_steps", "GET", "/tasks/{id}/steps", handlers.listing, "Recorded steps of a task (docs/steps.md)", "tasks",
        {200: schema.StepPage}, permission=LOOKS,
        query=queries(query.integer("after", 0, (1 << 32) - 1, "Only steps with a higher number."), query.CONSISTENCY),
    ),
    route(
        "record_steps", "POST", "/tasks/{id}/steps", handlers.record, "Record steps and settle what they cost", "agents",
        {200: schema.StepsChanged}, body=schema.RecordBody, body_required=True, body_bytes_max=BATCH_BODY_BYTES_MAX,
        permission=WORKS,
    ),
    route(
        "begin_step", "POST", "/tasks/{id}/steps/begin", handlers.begin, "Take room for a call in a quota and the budget",
        "agents", {200: schema.StepsChanged}, query=queries(query.WAIT_MS), body=schema.BeginBody, body_required=True,
        permission=WORKS,
    ),
    route(
        "call_tasks", "POST", "/tasks/{id}/steps/call", handlers.call_tasks, "Add children that the task awaits", "agents",
        {200: schema.StepsChanged}, body=schema.CallBody, body_required=True, body_bytes_max=BATCH_BODY_BYTES_MAX,
        permission=WORKS,
    ),
    route(
        "await_steps", "POST", "/tasks/{id}/steps/await", handlers.await_steps,
        "The attempt ends: its task waits for children, a time or its budget", "agents", {200: TaskState},
        body=schema.AwaitBody, body_required=True, permission=WORKS,
    ),
    route(
        "forget_steps", "POST", "/tasks/{id}/steps/forget", handlers.forget, "Replace all steps by a checkpoint", "agents",
        {200: schema.StepsChanged}, body=schema.ForgetBody, body_required=True, permission=WORKS,
    ),
)  # fmt: skip

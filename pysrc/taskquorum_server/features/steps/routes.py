"""Routes for a task's steps."""

from __future__ import annotations

from typing import Final

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX
from taskquorum_server.auth.permissions import LOOKS, SUBMITS, WORKS
from taskquorum_server.features.steps import graph_calls, handlers, maps, preview, rewind, schema
from taskquorum_server.features.tasks.answers import Retried, TaskState
from taskquorum_server.http import query
from taskquorum_server.http.route_table import IDEMPOTENCY, queries, route

ROUTES: Final = (
    route(
        "list_steps", "GET", "/tasks/{id}/steps", handlers.listing, "List a task's recorded steps (docs/guides/steps.md)",
        "tasks",
        {200: schema.StepPage}, permission=LOOKS,
        query=queries(query.integer("after", 0, (1 << 32) - 1, "Return only steps with a higher number."), query.CONSISTENCY),
    ),
    route(
        "preview_retry", "GET", "/tasks/{id}/steps/preview", preview.preview,
        "Show which steps a retry or fork would keep, and which it would run again", "tasks", {200: schema.Preview},
        permission=LOOKS,
        query=queries(
            query.integer("from_step", 1, (1 << 32) - 1, "The number of the step from which the task would run again."),
            query.boolean("fork", "Preview a fork instead of a retry."),
            query.boolean("replace", "Preview replacing the result of the step."),
            query.boolean("new_data", "Preview replacing the task's data."),
            query.CONSISTENCY,
        ),
    ),
    route(
        "record_steps", "POST", "/tasks/{id}/steps", handlers.record, "Record steps and charge their cost", "agents",
        {200: schema.StepsChanged}, body=schema.RecordBody, body_required=True, body_bytes_max=BATCH_BODY_BYTES_MAX,
        permission=WORKS,
    ),
    route(
        "record_agent_steps", "POST", "/agents/{id}/steps", handlers.record_many, "Record the steps of several tasks", "agents",
        {200: schema.RecordsChanged}, body=schema.RecordsBody, body_required=True, permission=WORKS,
    ),
    route(
        "begin_step", "POST", "/tasks/{id}/steps/begin", handlers.begin, "Reserve quota and budget for a step",
        "agents", {200: schema.StepsChanged}, query=queries(query.WAIT_MS), body=schema.BeginBody, body_required=True,
        permission=WORKS,
    ),
    route(
        "call_tasks", "POST", "/tasks/{id}/steps/call", handlers.call_tasks, "Add child tasks that the task awaits", "agents",
        {200: schema.StepsChanged}, body=schema.CallBody, body_required=True, body_bytes_max=BATCH_BODY_BYTES_MAX,
        permission=WORKS,
    ),
    route(
        "call_graph", "POST", "/tasks/{id}/steps/graph", graph_calls.call_graph, "Add a graph that the task awaits", "agents",
        {200: schema.StepsChanged}, body=schema.GraphCallBody, body_required=True, body_bytes_max=BATCH_BODY_BYTES_MAX,
        permission=WORKS,
    ),
    route(
        "call_map", "POST", "/tasks/{id}/steps/map", maps.call_map, "Add a page of a long list of children that the task awaits",
        "agents", {200: schema.StepsChanged}, body=schema.MapCallBody, body_required=True, body_bytes_max=BATCH_BODY_BYTES_MAX,
        permission=WORKS,
    ),
    route(
        "read_map_results", "POST", "/tasks/{id}/steps/map/results", maps.results, "Read the outcomes of such children",
        "agents", {200: schema.MapResults}, body=schema.MapResultsBody, body_required=True, permission=LOOKS,
    ),
    route(
        "await_steps", "POST", "/tasks/{id}/steps/await", handlers.await_steps,
        "End the attempt and wait for children, answers, a time or budget", "agents", {200: TaskState},
        body=schema.AwaitBody, body_required=True, permission=WORKS,
    ),
    route(
        "forget_steps", "POST", "/tasks/{id}/steps/forget", handlers.forget, "Replace all recorded steps with a checkpoint",
        "agents",
        {200: schema.StepsChanged}, body=schema.ForgetBody, body_required=True, permission=WORKS,
    ),
    route(
        "fork_task", "POST", "/tasks/{id}/fork", rewind.fork, "Create a task that continues from a step of this one", "tasks",
        {202: Retried}, headers=IDEMPOTENCY, body=schema.ForkBody, body_required=True, permission=SUBMITS,
    ),
)  # fmt: skip

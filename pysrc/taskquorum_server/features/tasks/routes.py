"""Calls on tasks: submit, read, wait for, cancel, retry."""

from __future__ import annotations

from typing import Any, Final

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, STATUSES
from taskquorum_server.auth.permissions import LOOKS, OPERATES, READS, SUBMITS, WORKS, all_tenants, own_tenant
from taskquorum_server.features.tasks import answers, bulk, changes, handlers, schema, wait
from taskquorum_server.http import query
from taskquorum_server.http.route_table import IDEMPOTENCY, LOCAL, PAGE, RESUMES, queries, route
from taskquorum_server.http.routing import OneOf

ROUTES: Final = (
    route(
        "submit_task", "POST", "/tasks/distributed", handlers.submit, "Submit a task, a DAG, or an array of them", "tasks",
        {
            202: OneOf((answers.DagSubmitted, answers.Submitted, answers.BatchSubmitted)),
            200: OneOf((answers.Task, answers.DryRun)),
        },
        query=queries(query.WAIT_MS, query.DRY_RUN, query.STRICT), headers=IDEMPOTENCY, ndjson=True, body_required=True,
        body=OneOf((schema.TaskSubmit, schema.DagSubmit), array=True),
        body_bytes_max=BATCH_BODY_BYTES_MAX, permission=SUBMITS,
    ),
    route(
        "list_tasks", "GET", "/tasks/distributed", handlers.listing, "List tasks, newest first",
        "tasks", {200: answers.TaskList}, query=queries(
            query.choice("status", STATUSES), query.text("task_type", 50), query.uuid("parent"), query.LABEL,
            query.TENANT, query.CREATED_AFTER, *PAGE,
        ), permission=READS,
    ),
    route(
        "get_task", "GET", "/tasks/distributed/{id}", handlers.get, "Get a task; optionally wait for its end",
        "tasks", {200: answers.Task},
        query=queries(query.WAIT_MS, query.UNTIL, query.choices("include", ("children", "events")), query.CONSISTENCY),
        permission=LOOKS,
    ),
    route(
        "watch_tasks", "GET", "/tasks/changes", changes.changes, "Watch tasks (docs/mirror.md)",
        "tasks", {200: "text/event-stream"},
        query=queries(query.integer("from_revision", 0, (1 << 62) - 1, "Included; from now on by default."), query.CONSISTENCY),
        headers=RESUMES, permission=all_tenants("read"),
    ),
    route(
        "reschedule_task", "POST", "/tasks/{id}/reschedule", handlers.reschedule, "Put a live task back into the queue",
        "tasks", {200: answers.TaskState}, body=schema.RescheduleBody, permission=OPERATES,
    ),
    route(
        "cancel_task", "POST", "/tasks/{id}/cancel", handlers.cancel, "Cancel a task and its children", "tasks",
        {200: answers.TaskState}, body=schema.CancelBody, permission=own_tenant("submit", "operate"),
    ),
    route(
        "retry_task", "POST", "/tasks/{id}/retry", handlers.retry, "Retry a parked or failed task, or an ended graph", "tasks",
        {200: answers.TaskState}, body=schema.RetryBody, permission=own_tenant("submit", "operate"),
    ),
    route(
        "expand_task", "POST", "/tasks/{id}/expand", handlers.expand, "Add children to a running task (docs/graphs.md)",
        "tasks",
        {200: answers.Expanded}, query=queries(query.STRICT), headers=IDEMPOTENCY, body=schema.ExpandBody, body_required=True,
        body_bytes_max=BATCH_BODY_BYTES_MAX, permission=WORKS,
    ),
    route(
        "change_tasks", "POST", "/tasks/bulk", bulk.bulk, "Cancel, retry or reschedule tasks by a filter", "tasks",
        {200: bulk.BulkDone}, body=bulk.BulkBody, body_required=True, permission=own_tenant("submit", "operate"),
    ),
    route(
        "wait_for_tasks", "POST", "/tasks/wait", wait.wait, "Wait until all tasks of a list have settled", "tasks",
        {200: wait.Settled}, body=wait.WaitBody, body_required=True, permission=LOOKS,
    ),
    route(
        "get_task_events", "GET", "/tasks/{id}/events", handlers.events, "Events of a task",
        "tasks", {200: answers.Timeline}, query=LOCAL, permission=LOOKS,
    ),
    route(
        "get_task_result", "GET", "/tasks/{id}/result", handlers.result, "Get the result of a task",
        "tasks", {200: Any}, query=LOCAL, permission=LOOKS,
    ),
    route(
        "get_task_logs", "GET", "/tasks/{id}/logs", handlers.logs, "Log lines of one attempt, the newest 64 KiB", "tasks",
        {200: "application/x-ndjson"},
        query=queries(query.integer("attempt", 1, 1_000_000, "The newest by default."), query.CONSISTENCY), permission=LOOKS,
    ),
    route(
        "explain_task", "GET", "/tasks/{id}/explain", handlers.explain,
        "Why the task is where it is, and what would make it run", "tasks", {200: answers.Explanation},
        query=queries(query.integer("agents", 0, 1000, "Agents shown, 20 by default: best first."), query.CONSISTENCY),
        permission=LOOKS,
    ),
    route(
        "get_task_graph", "GET", "/tasks/{id}/graph", handlers.graph, "Get the graph that a task belongs to",
        "tasks", {200: answers.Graph}, query=LOCAL, permission=LOOKS,
    ),
)  # fmt: skip

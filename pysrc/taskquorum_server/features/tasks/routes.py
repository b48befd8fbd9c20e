"""Routes for submitting, reading, waiting for, cancelling and retrying tasks."""

from __future__ import annotations

from typing import Any, Final

from taskquorum.common.protocol import BATCH_BODY_BYTES_MAX, DAG_TASKS_MAX
from taskquorum_server.auth.permissions import LOOKS, OPERATES, READS, SUBMITS, WORKS, all_tenants, own_tenant
from taskquorum_server.features.steps import rewind
from taskquorum_server.features.tasks import (
    answers,
    bulk,
    changes,
    client_warnings,
    deletion,
    handlers,
    schema,
    search,
    tenants,
    wait,
    wait_any,
)
from taskquorum_server.features.tasks.operations import CANCELS
from taskquorum_server.http import query
from taskquorum_server.http.route_table import IDEMPOTENCY, LOCAL, PAGE, RESUMES, queries, route
from taskquorum_server.http.routing import OneOf

ROUTES: Final = (
    route(
        "submit_task", "POST", "/tasks/distributed", handlers.submit, "Submit a task, a graph, or an array of them", "tasks",
        {
            202: OneOf((answers.DagSubmitted, answers.Submitted, answers.BatchSubmitted)),
            200: OneOf((answers.Task, answers.DryRun)),
        },
        query=queries(query.WAIT_MS, query.DRY_RUN, query.STRICT), headers=IDEMPOTENCY | client_warnings.HEADERS,
        ndjson=True, body_required=True,
        body=OneOf((schema.TaskSubmit, schema.DagSubmit), array=True),
        body_bytes_max=BATCH_BODY_BYTES_MAX, permission=SUBMITS,
    ),
    route(
        "list_tasks", "GET", "/tasks/distributed", handlers.listing, "List or search tasks, newest first",
        "tasks", {200: answers.TaskList}, query=queries(*search.FILTERS, search.BRIEF, *PAGE), permission=READS,
    ),
    route(
        "list_failures", "GET", "/tasks/failures", search.failures, "Count failed and parked tasks by their errors", "tasks",
        {200: search.FailureList}, query=queries(*search.FILTERS, query.CURSOR, query.CONSISTENCY), permission=READS,
    ),
    route(
        "get_task", "GET", "/tasks/distributed/{id}", handlers.get, "Get a task, optionally waiting until it finishes",
        "tasks", {200: answers.Task},
        query=queries(
            query.WAIT_MS, query.UNTIL, query.choices("include", ("children", "events")), query.CONSISTENCY,
            query.text("cursor", 2048, "`children_next_cursor` of the previous response."),
        ),
        permission=LOOKS,
    ),
    route(
        "watch_tasks", "GET", "/tasks/changes", changes.changes, "Stream changed tasks (docs/operations/mirror.md)",
        "tasks", {200: "text/event-stream"},
        query=queries(
            query.integer("from_revision", 0, (1 << 62) - 1, "The first revision to send. Defaults to the next change."),
            query.CONSISTENCY,
        ),
        headers=RESUMES, permission=all_tenants("read"),
    ),
    route(
        "list_task_tenants", "GET", "/tasks/tenants", tenants.tenants, "List the tenants that have tasks", "tasks",
        {200: tenants.TaskTenants}, query=queries(query.CURSOR, query.CONSISTENCY), permission=all_tenants("read"),
    ),
    route(
        "reschedule_task", "POST", "/tasks/{id}/reschedule", handlers.reschedule, "Put an unfinished task back into the queue",
        "tasks", {200: answers.TaskState}, body=schema.RescheduleBody, permission=OPERATES,
    ),
    route(
        "delete_task", "DELETE", "/tasks/distributed/{id}", deletion.delete, "Delete a finished task and its descendants",
        "tasks", {200: answers.TaskDeleted}, permission=OPERATES,
    ),
    route(
        "cancel_task", "POST", "/tasks/{id}/cancel", handlers.cancel, "Cancel a task and its children", "tasks",
        {200: answers.TaskState}, body=schema.CancelBody, permission=CANCELS,
    ),
    route(
        "retry_task", "POST", "/tasks/{id}/retry", rewind.retry, "Retry a parked or failed task, or a finished graph", "tasks",
        {200: answers.Retried}, body=schema.RetryBody, permission=own_tenant("submit", "operate"),
    ),
    route(
        "expand_task", "POST", "/tasks/{id}/expand", handlers.expand, "Add children to a running task (docs/guides/graphs.md)",
        "tasks",
        {200: answers.Expanded}, query=queries(query.STRICT), headers=IDEMPOTENCY, body=schema.ExpandBody, body_required=True,
        body_bytes_max=BATCH_BODY_BYTES_MAX, permission=WORKS,
    ),
    route(
        "change_tasks", "POST", "/tasks/bulk", bulk.bulk, "Cancel, retry or reschedule the tasks that match a filter", "tasks",
        {200: bulk.BulkDone}, body=bulk.BulkBody, body_required=True, permission=own_tenant("submit", "operate"),
    ),
    route(
        "wait_for_tasks", "POST", "/tasks/wait", wait.wait_for_tasks,
        "Wait until all listed tasks have finished or are parked", "tasks",
        {200: wait.Settled}, body=wait.WaitBody, body_required=True, permission=LOOKS,
    ),
    route(
        "wait_for_any_task", "POST", "/tasks/wait-any", wait_any.wait_for_any,
        "Wait until any listed task has finished or is parked", "tasks",
        {200: wait_any.AnySettled}, body=wait_any.WaitAnyBody, body_required=True, permission=LOOKS,
    ),
    route(
        "get_task_events", "GET", "/tasks/{id}/events", handlers.events, "List a task's events",
        "tasks", {200: answers.Timeline}, query=LOCAL, permission=LOOKS,
    ),
    route(
        "get_task_result", "GET", "/tasks/{id}/result", handlers.result, "Get the result of a task",
        "tasks", {200: Any}, query=LOCAL, permission=LOOKS,
    ),
    route(
        "get_result_part", "GET", "/tasks/{id}/result/part", handlers.result_part, "Read a result of any size in parts", "tasks",
        {200: answers.ResultPart}, permission=LOOKS,
        query=queries(
            query.uuid("of", "A descendant whose result is wanted instead."),
            query.integer("first", 0, DAG_TASKS_MAX, "The `next` of the previous part."),
            query.uuid("input_of", "The task that needs the result, for a token that is limited to its type."),
        ),
    ),
    route(
        "get_task_logs", "GET", "/tasks/{id}/logs", handlers.logs, "Get the last 64 KiB of an attempt's log", "tasks",
        {200: "application/x-ndjson"},
        query=queries(query.integer("attempt", 1, 1_000_000, "Defaults to the newest attempt."), query.CONSISTENCY),
        permission=LOOKS,
    ),
    route(
        "explain_task", "GET", "/tasks/{id}/explain", handlers.explain,
        "Explain a task's status and what would make it run", "tasks", {200: answers.Explanation},
        query=queries(
            query.integer("agents", 0, 1000, "Number of candidate agents to list, best first. Defaults to 20."),
            query.CONSISTENCY,
        ),
        permission=LOOKS,
    ),
    route(
        "get_task_graph", "GET", "/tasks/{id}/graph", handlers.graph, "Get the graph that a task belongs to",
        "tasks", {200: answers.Graph}, query=queries(query.CURSOR, query.CONSISTENCY), permission=LOOKS,
    ),
)  # fmt: skip

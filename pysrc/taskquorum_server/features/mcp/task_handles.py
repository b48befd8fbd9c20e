"""Serves MCP's tasks extension. An MCP task is a view of the task with the same id, so every node can serve it."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

from taskquorum.common import mcp_wire as wire
from taskquorum.common.protocol import END_STATUSES
from taskquorum.errors import ConflictError
from taskquorum_server.features.mcp import forms
from taskquorum_server.features.mcp.messages import TASKS_EXTENSION, Request, RpcError
from taskquorum_server.features.mcp.reports import Reporter, status_message
from taskquorum_server.features.mcp.watching import Seen, Watcher
from taskquorum_server.features.tasks.operations import TaskOperations
from taskquorum_server.http.call import Call

METHODS: Final = ("tasks/get", "tasks/update", "tasks/cancel")
POLL_INTERVAL_MS: Final = 1_000


def handle(seen: Seen) -> dict[str, Any]:
    """Returns the fields of an MCP task that is still working."""
    task = seen.task
    changes = (task.created_at, task.started_at, task.completed_at, *(question.asked_at for question in seen.questions))
    return {
        "taskId": task.id,
        "status": "working",
        "statusMessage": status_message(seen),
        "createdAt": task.created_at,
        "lastUpdatedAt": max(filter(None, changes)),
        "ttlMs": None,
        "pollIntervalMs": POLL_INTERVAL_MS,
    }


async def serve(call: Call, request: Request, tasks: TaskOperations, watcher: Watcher, reporter: Reporter) -> dict[str, Any]:
    """Serves one of `METHODS`. Raises RpcError or ProblemError."""
    if not request.follows_tasks:
        detail = f"{request.method} needs the extension {TASKS_EXTENSION}. Add it to the client's capabilities, or use get_task"
        raise RpcError(wire.MISSING_CAPABILITY, detail, {"requiredCapabilities": {"extensions": {TASKS_EXTENSION: {}}}})
    task_id = request.params.task_id
    if task_id is None:
        raise RpcError(wire.INVALID_PARAMS, "the parameter 'taskId' is missing. Pass the id that tools/call returned")
    if request.method == "tasks/cancel":
        with suppress(ConflictError):  # The extension allows cancelling a task that has already finished.
            await tasks.cancel(call, task_id)
        return {}
    seen = await watcher.look(task_id)
    if request.method == "tasks/update":
        if not request.shows_forms:
            detail = "only a person may answer a question, so tasks/update needs the capability 'elicitation' with forms"
            raise RpcError(wire.MISSING_CAPABILITY, detail, {"requiredCapabilities": {"elicitation": {"form": {}}}})
        if mistakes := await watcher.deliver(seen, request.params.input_responses or {}):
            raise RpcError(wire.INVALID_PARAMS, f"the answer was not accepted: {next(iter(mistakes.values()))}")
        return {}
    shown = handle(seen)
    if seen.task.status == "cancelled":
        return shown | {"status": "cancelled"}
    if seen.task.status in END_STATUSES:
        # The extension reserves the status `failed` for protocol errors. A failed task is a result that is marked as an error.
        return shown | {"status": "completed", "result": {"resultType": "complete", **await reporter.outcome(seen)}}
    if seen.questions and request.shows_forms and call.principal.holds("submit"):
        requests = {question.key: forms.form(question.prompt, question.schema) for question in seen.questions}
        return shown | {"status": "input_required", "inputRequests": requests}
    return shown

"""HTTP handlers that submit, read, list, cancel and reschedule tasks. The logic that MCP shares is in `operations.py`."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import UNSET

from taskquorum.common.ids import uuid_bytes, uuid_text
from taskquorum.common.protocol import STATUSES
from taskquorum.errors import ConflictError, InvalidError, NotFoundError
from taskquorum_server.backlog.room import Room
from taskquorum_server.features.tasks import client_warnings, idempotency, normalize, preview, search
from taskquorum_server.features.tasks.arrays import ArraySubmit
from taskquorum_server.features.tasks.idempotency import Hashed, idempotency_key
from taskquorum_server.features.tasks.operations import EXPLAINED_AGENTS, TaskOperations
from taskquorum_server.features.tasks.planning_context import NodeContext
from taskquorum_server.features.tasks.schema import CancelBody, ExpandBody, RescheduleBody
from taskquorum_server.features.tasks.transitions import change
from taskquorum_server.features.tasks.wait import unknown_task
from taskquorum_server.http import lists, reads
from taskquorum_server.http.bodies import strip_bom
from taskquorum_server.http.call import NDJSON, Call
from taskquorum_server.http.tracing import Tracing
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome
from taskquorum_server.node.units import wall_us
from taskquorum_server.process.turns import paced

_WHITE: Final = b" \t\r\n"

_cancel: Final = msgspec.json.Decoder(CancelBody)
_reschedule: Final = msgspec.json.Decoder(RescheduleBody)
_expand: Final = msgspec.json.Decoder(ExpandBody)


# ---- submit --------------------------------------------------------------------------------------


async def submit(call: Call, tasks: TaskOperations, planning: NodeContext, room: Room, tracing: Tracing) -> None:
    """Submits one task, one graph, or several of either as a JSON array or NDJSON."""
    body = call.request.body
    key = idempotency_key(call)
    params = call.query
    is_lines = call.request.headers.get("content-type", "").lower().startswith("application/x-ndjson")
    if is_lines or strip_bom(body).lstrip(_WHITE)[:1] == b"[":
        await room.check_unless_repeated(call, body, "", lambda: _array_items(call, key, is_lines))
        if normalize.may_decompose(body):
            await call.catch_up()
        ArraySubmit(call, planning, tracing, _array_items(call, key, is_lines)).begin()
        return
    if params.get("dry_run"):
        call.object(await tasks.dry_run(call, body, key=key, strict=params.get("strict")))
        return
    answer = await tasks.submit(call, body, key=key, strict=params.get("strict"), attached=client_warnings.of_request(call))
    # This node has applied the submit, so its own state is current enough.
    may_wait = params.get("wait_ms") and answer["status"] != "deleted"
    if may_wait and await tasks.wait(call, answer["id"], params["wait_ms"], local=True):
        call.json(*await tasks.get(call, answer["id"], local=True))
    else:
        call.object(answer, answer["revision"], 202)


def _array_items(call: Call, key: str, is_lines: bool) -> list[bytes]:
    """Returns the items of an array submit. Raises InvalidError for options that work only with a single task or graph."""
    for name in ("dry_run", "strict"):
        if call.query.get(name):
            raise InvalidError(
                f"{name} works only for a single task or graph, not for an array. Remove the parameter, or submit the "
                "items separately",
                field=name,
            )
    bodies = normalize.ndjson_items(call.request.body) if is_lines else normalize.array_items(call.request.body)
    if key:
        raise InvalidError(
            "the Idempotency-Key header cannot be used with an array. Set idempotency_key on each item instead",
            field="Idempotency-Key",
        )
    if call.query.get("wait_ms"):
        raise InvalidError(
            "wait_ms cannot be used with an array. Submit without it, then wait with POST /api/v1/tasks/wait", field="wait_ms"
        )
    return bodies


async def expand(call: Call, planning: NodeContext, room: Room) -> None:
    """Adds children to a running task on behalf of its attempt. The response has the same form as for a graph submit."""
    task_id = call.task_id()
    key = idempotency_key(call)
    text = call.request.body
    body = call.decode(_expand)
    await room.check_children(call, task_id, body, text, len(body.tasks), is_replayed=False)
    if call.query.get("strict"):
        await call.catch_up()
    estimator = normalize.CostEstimator(*call.state.task_budget(uuid_bytes(task_id)), planning)
    item = normalize.expand(body, task_id, key, estimator)
    warnings = preview.find_warnings(planning.estimates, item, call.query.get("strict"))

    def applied(outcome: Outcome) -> None:
        ids = [uuid_text(raw) for raw in paced(outcome.ids)]
        tasks = [{"name": name, "id": child} for (name, _), child in zip(item.children or (), ids, strict=True)]
        shown = {"id": task_id, "status": STATUSES[outcome.status], "tasks": tasks, "revision": outcome.revision}
        if warnings:
            shown["warnings"] = warnings
        call.object(shown, outcome.revision)

    idempotency.propose(call, Hashed(item.command, text), applied)


# ---- read ----------------------------------------------------------------------------------------


async def get(call: Call, tasks: TaskOperations) -> None:
    """Returns a task, either immediately or once it reaches the requested status."""
    task_id = call.task_id()
    include = call.query.get("include", frozenset())

    if "cursor" in call.query and "children" not in include:
        raise InvalidError(
            "the parameter 'cursor' works only when listing a task's children. Add include=children, or remove the cursor",
            field="cursor",
        )

    found = await tasks.get(
        call,
        task_id,
        children="children" in include,
        events="events" in include,
        cursor=call.query.get("cursor"),
        wait_ms=call.query.get("wait_ms", 0),
        until=call.query.get("until"),
        local=call.may_read_now(),
    )
    call.json(*found)


async def listing(call: Call, tasks: TaskOperations) -> None:
    """Lists tasks, newest first."""
    options = {name: value for name, value in call.query.items() if name != "consistency"}
    page = await tasks.list(call, local=call.may_read_now(), **options)
    lists.answer_items(call, page.revision, page.items, page.cursor, page.count, **search.progress(page.cursor))


def events(call: Call) -> None:
    """Returns a task's events, oldest first."""
    raw = uuid_bytes(call.task_id())

    def show() -> None:
        revision, timeline = call.state.task_events(raw)
        if timeline is None:
            raise unknown_task()
        lists.answer_items(call, revision, timeline, None, None)

    call.read(show)


def result(call: Call) -> None:
    """Returns a task's result exactly as the agent sent it."""
    raw = uuid_bytes(call.task_id())

    def read() -> tuple[bytes, int]:
        revision, status, text = call.state.task_result(raw)
        if status < 0:
            raise unknown_task()
        if text is None:
            raise ConflictError(
                f"the task has no result; its status is {STATUSES[status]}. Use GET /api/v1/tasks/distributed/{{id}} to "
                "wait for it or to see its error",
                code="no_result",
                task_status=STATUSES[status],
            )
        return text, revision

    call.read(lambda: reads.run(call, read, lambda found: call.json(*found)))


def result_part(call: Call) -> None:
    root = uuid_bytes(call.task_id())
    wanted = uuid_bytes(call.query.get("of", call.task_id()))

    def show(found: tuple[int, bytes | None]) -> None:
        revision, part = found
        if part is None:
            raise ConflictError("the task has no result, or is no descendant. Get the task to see its status", code="no_result")
        call.json(b'%b,"bytes":%d}' % (part[:-1], len(part)), revision)

    call.read(lambda: reads.run(call, lambda: call.state.result_part(root, wanted, call.query.get("first", 0)), show))


def logs(call: Call) -> None:
    """Returns the log lines of one attempt as NDJSON."""
    raw = uuid_bytes(call.task_id())

    def show() -> None:
        native = call.state
        revision, lines = native.task_logs(raw, call.query.get("attempt", 0))
        if lines is None:
            if native.task_status(raw)[1] < 0:
                raise unknown_task()
            if call.query.get("attempt"):
                raise NotFoundError(
                    f"attempt {call.query['attempt']} does not exist or has no log lines. Leave out 'attempt' to get the "
                    "newest attempt's log",
                    field="attempt",
                )
            lines = b""
        call.answer(200, lines, NDJSON, revision)

    call.read(show)


def graph(call: Call) -> None:
    """Returns the graph that a task belongs to, as nodes with their statuses and edges."""
    raw = uuid_bytes(call.task_id())

    def read() -> tuple[bytes, int]:
        with lists.checked_cursor(call.query.get("cursor")):
            revision, text = call.state.task_graph(raw, call.query.get("cursor"))
        if text is None:
            raise unknown_task()
        return text, revision

    call.read(lambda: reads.run(call, read, lambda found: call.json(*found)))


async def explain(call: Call, tasks: TaskOperations) -> None:
    """Explains why a task has its current status."""
    shown = await tasks.explain(
        call, call.task_id(), agents=call.query.get("agents", EXPLAINED_AGENTS), local=call.may_read_now()
    )
    call.object(shown, shown["revision"])


# ---- change --------------------------------------------------------------------------------------


async def cancel(call: Call, tasks: TaskOperations) -> None:
    """Cancels the task and its children."""
    task_id = call.task_id()
    body = call.decode(_cancel)
    shown = await tasks.cancel(call, task_id, kill=body.mode == "kill", grace_ms=body.grace_ms)
    call.object(shown, shown["revision"])


def reschedule(call: Call) -> None:
    """Puts a live task back into the queue."""
    task_id = call.task_id()
    body = call.decode(_reschedule)
    priority = None if body.priority is UNSET else body.priority
    not_before_us = None if body.not_before is UNSET else wall_us(body.not_before)
    change(
        call,
        task_id,
        cmd.Reschedule(task_id, exclude_agents=body.exclude_agents, priority=priority, not_before_wall_us=not_before_us),
    )

"""Cancels, retries or reschedules many tasks. Matching tasks are found page by page, then changed with the usual commands."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import BATCH_ITEMS_MAX, END_STATUSES, SAFE_DEFAULTS_VERSION, SETTLED_STATUSES, STATUSES
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server._native import Refusal, StateReader
from taskquorum_server.auth.permissions import READS
from taskquorum_server.backlog.room import Room
from taskquorum_server.features.tasks import normalize, search
from taskquorum_server.features.tasks.consequences import rehearse_all
from taskquorum_server.features.tasks.schema import CancelBody
from taskquorum_server.features.tasks.search import TaskFilter
from taskquorum_server.http import lists, problems, reads
from taskquorum_server.http.call import Call
from taskquorum_server.http.caller import until
from taskquorum_server.http.field_types import Name, Uuid
from taskquorum_server.http.routing import Router
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome

PAGES_MAX: Final = 64
"""Maximum number of pages that one request scans, each of about 20,000 rows. If it is reached, the response has `more` set."""

_STATUSES_OF_ACTION: Final[Mapping[str, Sequence[str]]] = {
    "cancel": ("running", "assigned", "ready", "waiting", "blocked", "delayed", "input_required", "parked"),
    "retry": ("parked", "failed"),
    "reschedule": ("running", "assigned", "ready", "delayed"),
}
"""The task statuses in which each action has an effect."""
_ACTIONS: Final[Mapping[str, Callable[[str], cmd.Command]]] = {
    "cancel": lambda task_id: cmd.Cancel(task_id, grace_ms=CancelBody().grace_ms),
    "retry": cmd.Retry,
    "reschedule": cmd.Reschedule,
}
"""The command for each action. It is the same as for the single-task request without a body."""
_REVEALING_FILTERS: Final = ("id", "name", "text", "error_message")
"""The filters that need the `read` scope, because their counts would reveal a task's id or text piece by piece."""


class BulkBody(Struct, forbid_unknown_fields=True):
    """An action on many tasks.

    With `dry_run`, the matching tasks are listed but not changed. With `dry_run` and `count`, they are only counted, and `limit`
    does not apply. `cursor` is the `next_cursor` of the previous response. With `ids` from a dry run, the action changes only
    those tasks, and only if they still match the filter.
    """

    action: Literal["cancel", "retry", "reschedule"]
    filter: TaskFilter
    limit: Annotated[int, Meta(ge=1, le=BATCH_ITEMS_MAX)] = 100
    dry_run: bool = False
    tenant: Name | UnsetType = UNSET
    count: bool = False
    cursor: Annotated[str, Meta(min_length=1, max_length=2048)] | None = None
    ids: Annotated[list[Uuid], Meta(min_length=1, max_length=BATCH_ITEMS_MAX)] | None = None
    unchanged_since: Annotated[int, Meta(ge=0, le=(1 << 63) - 1)] | None = None
    """Leaves out tasks that have changed after this revision. In the later requests of one retry, pass the first response's
    `revision`. Otherwise the tasks of a graph that the first request has resumed could fail and be retried again.
    """


class BulkDone(Struct):
    """The outcome of a bulk action.

    `items` has `{id, status}` for each task in the order found, or `{id, error}` if the action was or would be rejected. If
    `more` is true, send the request again with `next_cursor` to process the remaining tasks. A count sets `created_before` to a
    time just after the newest task that it found. As a filter, that time excludes tasks that were submitted after the count. A
    token without the `read` scope gets only the counts, with an empty `items` and no cursor.
    """

    action: str
    dry_run: bool
    matched: int
    done: int
    more: bool
    items: list[dict[str, Any]]
    revision: int
    next_cursor: str | None = None
    created_before: datetime | None = None


_body: Final = msgspec.json.Decoder(BulkBody)
_decode_tasks: Final = msgspec.json.Decoder(list[dict[str, Any]]).decode


async def bulk(call: Call, router: Router, room: Room) -> None:
    """Cancels, retries or reschedules the tasks that match."""
    body = call.decode(_body)
    permission = router.permissions[f"{body.action}_task"]
    permission.check(call.principal)
    call.is_audited = permission.is_audited
    # A cursor holds an id of the caller's choice, so the counts would show whether a task's id is below or above that id.
    has_own_ids = body.cursor is not None or body.ids is not None
    if has_own_ids or any(getattr(body.filter, name) is not UNSET for name in _REVEALING_FILTERS):
        READS.check(call.principal)
    filters = _filters(body, normalize.tenant_of(body.tenant, "", call.tenant))
    await call.catch_up()
    shown = await (_count if body.count else _find)(call, body, filters)
    if body.action == "retry" and body.dry_run and shown.items and call.node.has_machine_version(SAFE_DEFAULTS_VERSION):
        await _note_refusals(call, shown.items)
    for item in shown.items:
        del item["parent"]
    if shown.items and not body.dry_run:
        if body.action == "retry" and any(item["status"] == "failed" for item in shown.items):
            room.check_reserve()
        # Parents go first, because a graph would fail if its children were cancelled before it.
        parents = [item["id"] for item in reversed(shown.items) if item["status"] == "waiting"]
        ids = parents + [item["id"] for item in shown.items if item["status"] != "waiting"]
        commands = [_ACTIONS[body.action](task_id) for task_id in ids]
        outcomes = await until(lambda then: call.propose_all(commands, then, call.fail))
        by_id = dict(zip(ids, outcomes, strict=True))
        shown.items = [_item(body.action, item["id"], by_id[item["id"]]) for item in shown.items]
        shown.done = sum("error" not in item for item in shown.items)
        shown.revision = max(outcome.revision for outcome in outcomes)
    if not call.principal.holds("read"):
        # A task's id gives access to its data, so listing ids needs the `read` scope like any other list. A cursor holds an id.
        shown.items = []
        shown.next_cursor = None
    call.object(shown, shown.revision)


def _filters(body: BulkBody, tenant: str) -> dict[str, Any]:
    """Returns the native filters for the tasks on which the action has an effect. Raises InvalidError for an unusable request."""
    if msgspec.structs.replace(body.filter, top_level=False) == TaskFilter():
        raise InvalidError(
            "the filter is empty and would match all tasks. Set at least one of the fields 'status', 'task_type', "
            "'parent', 'label', 'id', 'name', 'error_code', 'created_after' or 'created_before'",
            code="missing_field",
            field="/filter",
        )
    if body.count and not body.dry_run:
        raise InvalidError("count only previews an action. Set dry_run as well, or remove count", field="/count")
    named = body.filter.status
    allowed = _STATUSES_OF_ACTION[body.action]
    statuses = allowed if named is UNSET else [named] if isinstance(named, str) else named
    for status in statuses:
        if status not in allowed:
            raise InvalidError(
                f"{body.action} has no effect on tasks that are {status}. Use one of the statuses {', '.join(allowed)}",
                field="/filter/status",
            )
    # Skip tasks that are already cancelled but still have to run their cleanup. Their status is still `ready`, so a client that
    # repeats the request until nothing matches would otherwise keep finding them.
    given = msgspec.structs.asdict(body.filter) | {"status": statuses, "skip_cancel_requested": True}
    given |= {"ids": body.ids, "unchanged_since": body.unchanged_since}
    return search.native_filters(tenant, given)


async def _count(call: Call, body: BulkBody, filters: dict[str, Any]) -> BulkDone:
    revision, found = await search.tally(call, filters, body.cursor, by_error=False)
    before = None if found.last_created_at is None else found.last_created_at + timedelta(microseconds=1)
    return BulkDone(body.action, True, found.count, 0, found.next_cursor is not None, [], revision, found.next_cursor, before)


async def _find(call: Call, body: BulkBody, filters: dict[str, Any]) -> BulkDone:
    """Finds up to `limit` tasks in one pass over all statuses, so that a task whose status changes is not found twice."""
    items: list[dict[str, Any]] = []
    cursor = body.cursor
    for _ in range(PAGES_MAX):
        read = lists.page_reader(call.state.tasks, filters | {"ids_only": True}, body.limit - len(items), cursor, False)
        page = await reads.result(call, read, is_long=True)
        items += _decode_tasks(page.items)
        cursor = page.cursor
        if cursor is None or len(items) == body.limit:
            break
    parents = [item["parent"] for item in items]
    if body.action == "cancel" and not body.dry_run and cursor is not None and filters.keys().isdisjoint(("id", "parent")):
        found = {item["id"] for item in items}
        items += await reads.result(call, lambda: _later_parents(call.state.tasks, filters, parents, found), is_long=True)
    return BulkDone(body.action, body.dry_run, len(items), 0, cursor is not None, items, page.revision, cursor)


async def _note_refusals(call: Call, items: Sequence[dict[str, Any]]) -> None:
    """Adds `error` to the tasks whose retry would be rejected."""
    state = call.state
    groups = await reads.result(call, lambda: _by_shared_outcome(state, items), is_long=True)
    rehearsals = await rehearse_all(call, [cmd.Retry(first["id"]) for first, *_ in groups])
    for group, found in zip(groups, rehearsals, strict=True):
        if isinstance(found, ProblemError):
            for item in group:
                item["error"] = problems.document(found)


class _Parent(Struct):
    status: str
    parent_task_id: str | None
    join: Any = None
    awaited_by: Any = None


def _by_shared_outcome(state: StateReader, items: Sequence[dict[str, Any]]) -> list[list[dict[str, Any]]]:
    """Groups the failed tasks below each ended graph or caller. Trying each of them would reopen a graph once for every task."""

    @functools.cache
    def outermost_ended(task_id: str | None) -> str | None:
        text = None if task_id is None else state.task(uuid_bytes(task_id), False, False)[1]
        if text is None or (task := msgspec.json.decode(text, type=_Parent)).status not in END_STATUSES:
            return None
        is_in_graph = task.join is not None and task.awaited_by is None
        return (outermost_ended(task.parent_task_id) if is_in_graph else None) or task_id

    groups: dict[tuple[str, str], list[dict[str, Any]]] = {}
    for item in items:
        above = outermost_ended(item["parent"]) if item["status"] == "failed" else None
        groups.setdefault(("alone", item["id"]) if above is None else ("below", above), []).append(item)
    return list(groups.values())


def _later_parents(
    tasks: lists.Read, filters: dict[str, Any], parents: Sequence[str | None], found: set[str]
) -> list[dict[str, Any]]:
    """Returns the matching ancestors that are not in `found`, nearest first.

    A parent is listed after its children. If it were left for a later request, it could fail first because of their cancellation.
    """
    items: list[dict[str, Any]] = []
    pending = list(parents)
    seen = set(found)
    for task_id in pending:
        if len(items) == BATCH_ITEMS_MAX:
            break
        if task_id is not None and task_id not in seen:
            seen.add(task_id)
            page = lists.page_reader(tasks, filters | {"id": task_id, "ids_only": True}, 1, None, False)()
            matching = _decode_tasks(page.items)
            pending += [item["parent"] for item in matching]
            items += matching
    return items


def _item(action: str, task_id: str, outcome: Outcome) -> dict[str, Any]:
    # Retrying one task of a graph also retries the others, so they are already live when their own commands are applied.
    is_retried = action == "retry" and outcome.refusal == Refusal.WRONG_STATE and STATUSES[outcome.status] not in SETTLED_STATUSES
    if outcome.refusal and not is_retried:
        return {"id": task_id, "error": problems.document(problems.from_outcome(outcome))}
    return {"id": task_id, "status": STATUSES[outcome.status]}

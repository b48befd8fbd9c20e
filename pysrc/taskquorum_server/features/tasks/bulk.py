"""One action on many tasks: searched page by page, then proposed like single calls."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum.common.protocol import BATCH_ITEMS_MAX, STATUSES
from taskquorum.errors import InvalidError
from taskquorum_server.features.tasks import normalize
from taskquorum_server.features.tasks.schema import CancelBody
from taskquorum_server.http import problems
from taskquorum_server.http.call import Call
from taskquorum_server.http.field_types import (
    Moment,
    Name,
    TaskType,
    Uuid,
)
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Outcome, guarded
from taskquorum_server.node.units import wall_us

PAGES_MAX: Final = 64
"""Pages that one call reads, each of up to 20,000 rows; `more` says that there may be others."""

_STATUSES_OF_ACTION: Final[Mapping[str, Sequence[str]]] = {
    "cancel": ("running", "assigned", "ready", "waiting", "blocked", "delayed", "input_required", "parked"),
    "retry": ("parked", "failed"),
    "reschedule": ("running", "assigned", "ready", "delayed"),
}
"""Where a task must be for the action to do something."""
_ACTIONS: Final[Mapping[str, Callable[[str], cmd.Command]]] = {
    "cancel": lambda task_id: cmd.Cancel(task_id, grace_ms=CancelBody().grace_ms),
    "retry": cmd.Retry,
    "reschedule": cmd.Reschedule,
}
"""What the single call proposes that is sent without a body."""


Status = Literal["running", "assigned", "ready", "waiting", "blocked", "delayed", "input_required", "parked", "failed"]


class TaskFilter(Struct, forbid_unknown_fields=True):
    """Tasks for which all of it holds. Without `status` those that the action can do something to."""

    status: Status | UnsetType = UNSET
    task_type: TaskType | UnsetType = UNSET
    parent: Uuid | UnsetType = UNSET
    label: Annotated[str, Meta(pattern="^[^=]+=.*$", max_length=511)] | UnsetType = UNSET
    created_after: Moment | UnsetType = UNSET


class BulkBody(Struct, forbid_unknown_fields=True):
    """`dry_run` only says which tasks it would be."""

    action: Literal["cancel", "retry", "reschedule"]
    filter: TaskFilter
    limit: Annotated[int, Meta(ge=1, le=BATCH_ITEMS_MAX)] = 100
    dry_run: bool = False
    tenant: Name | UnsetType = UNSET


class BulkDone(Struct):
    """`items` in the order found: `{id, status}`, or `{id, error}` where the task was refused. `more`: ask again for the rest."""

    action: str
    dry_run: bool
    matched: int
    done: int
    more: bool
    items: list[dict[str, Any]]
    revision: int


class _FoundTask(Struct):
    id: str
    status: str


_body: Final = msgspec.json.Decoder(BulkBody)
_decode_tasks: Final = msgspec.json.Decoder(list[_FoundTask]).decode


class _Search:
    """Searches for tasks, one page for each iteration of the event loop, so that other requests are served in between."""

    def __init__(self, call: Call, body: BulkBody, then: Callable[[list[_FoundTask], bool], None]) -> None:
        self._call = call
        self._limit = body.limit
        self._then = then
        self._tasks: list[_FoundTask] = []
        self._pages = 0
        self._cursor: str | None = None
        filters = body.filter
        self._statuses = [status for status in _STATUSES_OF_ACTION[body.action] if filters.status in (UNSET, status)]
        self._query: dict[str, Any] = {"tenant": normalize.tenant_of(body.tenant, "", call.tenant), "count": False}
        self._query |= {name: value for name in ("task_type", "parent") if (value := getattr(filters, name)) is not UNSET}
        if filters.label is not UNSET:
            self._query["label"] = filters.label.partition("=")[::2]
        if filters.created_after is not UNSET:
            self._query["created_after_us"] = wall_us(filters.created_after)

    def read_page(self) -> None:
        """Reads a page, then schedules the next one or returns the result."""
        left = self._limit - len(self._tasks)
        if not self._statuses or not left or self._pages == PAGES_MAX:
            self._then(self._tasks, bool(self._statuses))
            return
        query = {**self._query, "status": self._statuses[0], "limit": left}
        if self._cursor is not None:
            query["cursor"] = self._cursor
        _, items, self._cursor, _ = self._call.services.state.tasks(msgspec.json.encode(query))
        self._pages += 1
        self._tasks += _decode_tasks(items)
        if self._cursor is None:
            self._statuses.pop(0)
        self._call.services.loop.call_soon(guarded, self.read_page, self._call.fail)


def bulk(call: Call) -> None:
    """Cancels, retries or reschedules the tasks that match."""
    body = call.decode(_body)
    call.is_audited = call.check_permission(f"{body.action}_task").is_audited
    if body.filter == TaskFilter():
        raise InvalidError("say which tasks: an empty filter would be all", code="missing_field", field="/filter")
    if body.filter.status not in (UNSET, *_STATUSES_OF_ACTION[body.action]):
        raise InvalidError(f"{body.action} does nothing to tasks that are {body.filter.status}", field="/filter/status")

    def on_found(tasks: list[_FoundTask], more: bool) -> None:
        if body.dry_run or not tasks:
            _answer(
                call, body, [msgspec.to_builtins(task) for task in tasks], more, call.services.state.task_status(bytes(16))[0]
            )
            return
        commands = [_ACTIONS[body.action](task.id) for task in tasks]
        call.propose_all(commands, lambda outcomes: on_applied(tasks, more, outcomes), call.fail)

    def on_applied(tasks: list[_FoundTask], more: bool, outcomes: Sequence[Outcome]) -> None:
        items = [_item(task.id, outcome) for task, outcome in zip(tasks, outcomes, strict=True)]
        _answer(call, body, items, more, max(outcome.revision for outcome in outcomes))

    call.read(_Search(call, body, on_found).read_page)


def _item(task_id: str, outcome: Outcome) -> dict[str, Any]:
    if outcome.refusal:
        return {"id": task_id, "error": problems.document(problems.from_outcome(outcome))}
    return {"id": task_id, "status": STATUSES[outcome.status]}


def _answer(call: Call, body: BulkBody, items: list[dict[str, Any]], more: bool, revision: int) -> None:
    done = 0 if body.dry_run else sum("error" not in item for item in items)
    call.object(BulkDone(body.action, body.dry_run, len(items), done, more, items, revision), revision)

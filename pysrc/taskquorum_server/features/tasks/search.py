"""The filters that select tasks for a list, for groups of failures and for bulk actions, and the queries that they become."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from taskquorum.common.protocol import DEFAULT_TENANT, STATUSES
from taskquorum_server import _native
from taskquorum_server.auth import tenancy
from taskquorum_server.http import lists, query, reads
from taskquorum_server.http.call import Call
from taskquorum_server.http.caller import Caller
from taskquorum_server.http.field_types import Moment, Name, TaskType, Text, Uuid
from taskquorum_server.node.units import wall_us

SCAN_MS: Final = 180
"""How long one request searches before it responds with a cursor."""
FAILED_STATUSES: Final = ("failed", "parked")
_ONE_STATUS: Final = query.choice("status", STATUSES).schema
_ID_PART: Final = "^-?(?:[0-9a-fA-F]-?){4,32}$"


def _id_part(value: str) -> str:
    if not re.fullmatch(_ID_PART, value):
        raise ValueError("a task id, or at least 4 hexadecimal digits from its beginning or end")
    return value


FILTERS: Final = (
    # The schema describes one status, as clients that were generated from it expect.
    replace(query.choices("status", STATUSES, "A status, or several separated by commas."), schema=_ONE_STATUS),
    query.text("task_type", 50),
    query.uuid("parent"),
    query.LABEL,
    query.Query("id", _id_part, {"type": "string", "pattern": _ID_PART}, "A task's id, or the beginning or end of it."),
    query.text("name", 255, "A part of the task's name, in any case."),
    query.text("text", 255, "The beginning or end of the id, or a part of the name or type in any case."),
    query.text("budget", 255, "The task's budget, or an ancestor of that budget."),
    query.text("session", 255, "Return only the turns of this session."),
    query.text("error_code", 255, "The code of the task's error.", length_min=0),
    query.text("error_message", 4096, "The whole message of the task's error, or the pattern of a group of failures.", 0),
    query.boolean("top_level", "Return only tasks that have no parent."),
    query.boolean("has_children", "Return only tasks that have children."),
    query.boolean("has_warnings", "Return only tasks that have warnings."),
    query.text("warning", 255, "Return only tasks that have a warning with this code."),
    query.TENANT,
    query.CREATED_AFTER,
    query.Query(
        "created_before", query.CREATED_AFTER.parse, query.CREATED_AFTER.schema, "Return only tasks created before this time."
    ),
)
"""The filters as query parameters."""
BRIEF: Final = query.boolean(
    "brief", "Replace a `task_data` or `result` over 256 bytes with a URL in `task_data_href` or `href`."
)

Status = Literal["running", "assigned", "ready", "waiting", "blocked", "delayed", "input_required", "parked", "failed"]


class TaskFilter(Struct, forbid_unknown_fields=True):
    """Selects the tasks that match all given fields, which have the same meaning as in a list of tasks.

    Without `status`, it selects every status in which the action has an effect.
    """

    status: Status | Annotated[list[Status], Meta(min_length=1, max_length=16)] | UnsetType = UNSET
    task_type: TaskType | UnsetType = UNSET
    parent: Uuid | UnsetType = UNSET
    label: Annotated[str, Meta(pattern="^[^=]+=.*$", max_length=511)] | UnsetType = UNSET
    created_after: Moment | UnsetType = UNSET
    created_before: Moment | UnsetType = UNSET
    id: Annotated[str, Meta(pattern=_ID_PART, max_length=65)] | UnsetType = UNSET
    name: Name | UnsetType = UNSET
    text: Name | UnsetType = UNSET
    error_code: Annotated[str, Meta(max_length=255)] | UnsetType = UNSET
    error_message: Text | UnsetType = UNSET
    top_level: bool = False
    has_children: bool = False
    has_warnings: bool = False
    budget: Name | UnsetType = UNSET
    session: Name | UnsetType = UNSET
    warning: Name | UnsetType = UNSET


class FailureExample(Struct):
    id: str
    message: str


class FailureGroup(Struct):
    """The tasks whose errors have the same code and the same pattern of message.

    `error_message` is the pattern: the message's first line, with `*` in place of ids and numbers. Pass it with `error_code` as
    filters to select the group. `task_types` has up to five of the tasks' types.
    """

    error_code: str
    error_message: str
    count: int
    task_types: list[str]
    example: FailureExample
    first_created_at: str
    last_created_at: str


class FailureList(Struct):
    """Groups of failures, largest first. With `next_cursor`, the counts cover only the tasks that this request examined."""

    items: list[FailureGroup]
    count: int
    next_cursor: str | None
    revision: int
    searched_until: str | UnsetType = UNSET


class Tally(Struct):
    """The tasks that one search has counted. `items` are their groups, if those were requested."""

    items: list[FailureGroup]
    count: int
    last_created_at: datetime | None
    next_cursor: str | None


_decode_tally: Final = msgspec.json.Decoder(Tally).decode


def native_filters(tenant: str, given: Mapping[str, Any]) -> dict[str, Any]:
    """Converts filters from query parameters or from a `TaskFilter` to those of `Native.tasks`."""
    filters = {"tenant": tenant} | {name: value for name, value in given.items() if value is not None and value is not UNSET}
    if not isinstance(filters.get("status", ""), str):
        filters["status"] = ",".join(sorted(filters["status"]))
    if isinstance(filters.get("label"), str):
        filters["label"] = filters["label"].partition("=")[::2]
    for name in filters.keys() & {"created_after", "created_before"}:
        moment = filters.pop(name)
        filters[f"{name}_us"] = wall_us(moment) if isinstance(moment, datetime) else moment
    return filters


def progress(cursor: str | None) -> dict[str, str]:
    """Returns the field of a response that says how far back in time a search has got at `cursor`, if that is known."""
    until = None if cursor is None else _native.searched_until(cursor)
    return {} if until is None else {"searched_until": until}


async def tally(caller: Caller, filters: Mapping[str, Any], cursor: str | None, *, by_error: bool) -> tuple[int, Tally]:
    """Counts the tasks that match the native `filters` from `cursor` on, for as long as one request may search."""
    text = msgspec.json.encode({**filters, "cursor": cursor, "scan_ms": SCAN_MS})
    state = caller.state

    def read() -> tuple[int, Tally]:
        with lists.checked_cursor(cursor):
            revision, found = state.task_tally(text, by_error)
        return revision, _decode_tally(found)

    return await reads.result(caller, read, is_long=True)


async def failures(call: Call) -> None:
    """Groups the matching tasks by their errors."""
    given = {name: value for name, value in call.query.items() if name not in ("tenant", "cursor", "consistency")}
    tenant = tenancy.requested_tenant(call, call.query.get("tenant")) or DEFAULT_TENANT
    if not call.may_read_now():
        await call.catch_up()
    filters = native_filters(tenant, {"status": FAILED_STATUSES, **given})
    revision, found = await tally(call, filters, call.query.get("cursor"), by_error=True)
    call.object(FailureList(found.items, found.count, found.next_cursor, revision, **progress(found.next_cursor)), revision)

"""Lists the tenants that have tasks, so that a copy outside the cluster, such as the mirror, can list all existing tasks."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec import Struct

from taskquorum.common.protocol import DEFAULT_TENANT
from taskquorum_server._native import PAGE_ITEMS_MAX, StateReader
from taskquorum_server.http import lists, reads
from taskquorum_server.http.call import Call

PAGE_TENANTS: Final = 1_000


class TaskTenants(Struct):
    """A page of tenants, ordered by name."""

    items: list[str]
    next_cursor: str | None


async def tenants(call: Call) -> None:
    """Responds with a page of the tenants that have tasks."""
    await call.catch_up()
    names = await reads.result(call, lambda: _task_tenants(call.state, call.query.get("cursor", ""), PAGE_TENANTS), is_long=True)
    call.object(TaskTenants(names, names[-1] if len(names) == PAGE_TENANTS else None))


def _task_tenants(state: StateReader, after: str, limit: int) -> list[str]:
    """Returns the next tenants that have tasks, out of those that have limits or a stored token."""
    named = {DEFAULT_TENANT} | _named_by(state, "tenant", "id") | _named_by(state, "token", "tenant")
    return [name for name in sorted(named) if name > after and _has_tasks(state, name)][:limit]


def _named_by(state: StateReader, kind: str, field: str) -> set[str]:
    names: set[str] = set()
    cursor = None
    while True:
        page = lists.page_reader(state.documents, {"kind": kind, "tenant": ""}, PAGE_ITEMS_MAX, cursor, False)()
        names.update(document.get(field) or DEFAULT_TENANT for document in msgspec.json.decode(page.items))
        if (cursor := page.cursor) is None:
            return names


def _has_tasks(state: StateReader, tenant: str) -> bool:
    return bool(msgspec.json.decode(lists.page_reader(state.tasks, {"tenant": tenant}, 1, None, False)().items))

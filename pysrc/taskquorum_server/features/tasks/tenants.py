"""Lists the tenants that have tasks, so that a copy outside the cluster, such as the mirror, can list all existing tasks."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from taskquorum_server.http import reads
from taskquorum_server.http.call import Call

PAGE_TENANTS: Final = 1_000


class TaskTenants(Struct):
    """A page of tenants, shorter names first."""

    items: list[str]
    next_cursor: str | None


async def tenants(call: Call) -> None:
    """Responds with a page of the tenants that have tasks."""
    if not call.may_read_now():
        await call.catch_up()
    names = await reads.result(call, lambda: call.state.task_tenants(call.query.get("cursor", ""), PAGE_TENANTS), is_long=True)
    call.object(TaskTenants(names, names[-1] if len(names) == PAGE_TENANTS else None))

"""Shows how many unfinished tasks depend on each version of the agents' code."""

from __future__ import annotations

from msgspec import Struct

from taskquorum.common.protocol import DEFAULT_TENANT
from taskquorum_server.http import reads
from taskquorum_server.http.call import Call


class VersionCount(Struct):
    """The unfinished `tasks` whose last step this version has recorded. `bound` of them are pinned or were handed back."""

    version: str
    tasks: int
    bound: int


class Versions(Struct):
    """`is_complete` is false if the tenant has more than 100,000 tasks in one status, so that not all were counted."""

    items: list[VersionCount]
    is_complete: bool


def listing(call: Call) -> None:
    tenant = call.query.get("tenant", DEFAULT_TENANT)
    call.read(lambda: reads.run(call, lambda: call.state.versions(tenant), lambda found: call.json(found[1], found[0])))

"""Finds the gangs of a waiting task's ready descendants, so that `explain` can name a gang that holds up a graph.

The search reads one page of children for each of a few parents, so it can miss a gang in a very large or deep graph.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

import msgspec
from msgspec import Struct

from taskquorum.common.ids import uuid_bytes
from taskquorum_server.features.tasks.schema import Gang
from taskquorum_server.node.protocol import Native

PARENTS_READ_MAX: Final = 4
"""Maximum number of tasks whose children are listed, including the explained task."""
CHILDREN_READ_MAX: Final = 64
"""Maximum number of ready or waiting children that are read for each parent."""
GANGS_MAX: Final = 4
"""Maximum number of gangs that are returned. Each one costs a query to the scheduler."""


class _Child(Struct):
    id: str
    status: str
    gang: Gang | None = None


_decode_children: Final = msgspec.json.Decoder(list[_Child]).decode


def ready_members(native: Native, tenant: str, task_id: str) -> dict[str, dict[str, Any]]:
    """Returns the placement of one ready member of each gang below a task, by the gang's id."""
    members: dict[str, dict[str, Any]] = {}
    parents = deque([task_id])
    for _ in range(PARENTS_READ_MAX):
        if not parents:
            break
        for child in _ready_or_waiting_children(native, tenant, parents.popleft()):
            if child.status == "waiting":
                parents.append(child.id)
            elif child.gang is not None and child.gang.id not in members:
                _, placement = native.task_placement(uuid_bytes(child.id))
                if placement is not None:
                    members[child.gang.id] = msgspec.json.decode(placement)
            if len(members) == GANGS_MAX:
                return members
    return members


def _ready_or_waiting_children(native: Native, tenant: str, parent_id: str) -> list[_Child]:
    query = {"tenant": tenant, "parent": parent_id, "status": "ready,waiting", "limit": CHILDREN_READ_MAX, "brief": True}
    _, items, _, _ = native.tasks(msgspec.json.encode(query))
    return _decode_children(items)

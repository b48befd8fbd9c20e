"""Examines a waiting task's ready descendants, so that `explain` can name one that holds up the whole job.

The search reads one page of children for each of a few parents, so it can miss a task in a very large or deep graph.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

import msgspec
from msgspec import Struct

from taskquorum.common.ids import uuid_bytes
from taskquorum_server._native import StateReader
from taskquorum_server.features.tasks.schema import Gang
from taskquorum_server.features.tasks.specs import stored_requirements

PARENTS_READ_MAX: Final = 8
"""Maximum number of tasks whose children are listed, including the explained task."""
CHILDREN_READ_MAX: Final = 64
"""Maximum number of ready or waiting children that are read for each parent."""
GANGS_MAX: Final = 4
"""Maximum number of gangs that are returned. Each one costs a query to the scheduler."""


class Descendant(Struct):
    id: str
    status: str
    task_type: str
    requirements: dict[str, Any]
    name: str | None = None
    gang: Gang | None = None


class _Capacity(Struct):
    agents: int


_decode_children: Final = msgspec.json.Decoder(list[Descendant]).decode
_decode_capacities: Final = msgspec.json.Decoder(list[_Capacity]).decode


def find(native: StateReader, tenant: str, task_id: str) -> list[Descendant]:
    """Returns ready tasks below a task, the nearest first."""
    ready = []
    parents = deque([task_id])
    for _ in range(PARENTS_READ_MAX):
        if not parents:
            break
        for child in _ready_or_waiting_children(native, tenant, parents.popleft()):
            if child.status == "waiting":
                parents.append(child.id)
            else:
                ready.append(child)
    return ready


def gang_members(native: StateReader, ready: Sequence[Descendant]) -> dict[str, dict[str, Any]]:
    """Returns the placement of one member of each gang, by the gang's id."""
    members: dict[str, dict[str, Any]] = {}
    for task in ready:
        if task.gang is not None and task.gang.id not in members and len(members) < GANGS_MAX:
            _, placement = native.task_placement(uuid_bytes(task.id))
            if placement is not None:
                members[task.gang.id] = msgspec.json.decode(placement)
    return members


def without_agent(native: StateReader, tenant: str, ready: Sequence[Descendant]) -> dict[str, Any] | None:
    """Returns the id, name and type of the first task that no live agent could run even when idle."""
    if not ready:
        return None
    kinds = [(task.task_type, stored_requirements(task.requirements)) for task in ready]
    _, text = native.outlook(tenant, msgspec.json.encode(kinds))
    for task, capacity in zip(ready, _decode_capacities(text), strict=True):
        if not capacity.agents:
            return {"id": task.id, "name": task.name, "task_type": task.task_type}
    return None


def _ready_or_waiting_children(native: StateReader, tenant: str, parent_id: str) -> list[Descendant]:
    query = {"tenant": tenant, "parent": parent_id, "status": "ready,waiting", "limit": CHILDREN_READ_MAX, "brief": True}
    _, items, _, _ = native.tasks(msgspec.json.encode(query))
    return _decode_children(items)

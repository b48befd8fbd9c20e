"""Finds the descendants of a task that are waiting for a person."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from taskquorum_server._native import StateReader

PARENTS_SEARCHED_MAX: Final = 32
"""Maximum number of tasks in a tree whose children are searched for questions."""


class _Task(msgspec.Struct):
    id: str
    task_type: str
    status: str
    tenant: str
    created_at: str
    questions: list[dict[str, Any]] = []
    join: dict[str, Any] | None = None
    steps: dict[str, Any] | None = None


def askers_below(native: StateReader, tenant: str, root_id: str, enough: int) -> list[_Task]:
    """Searches level by level, until it has found `enough` tasks."""

    def listed(status: str, limit: int, **filters: str) -> list[_Task]:
        found: list[_Task] = []
        while len(found) < limit:
            query = {"tenant": tenant, "status": status, "limit": limit - len(found), **filters}
            _, items, cursor, _ = native.tasks(msgspec.json.encode(query))
            found += msgspec.json.decode(items, type=list[_Task])
            if cursor is None:
                break
            filters["cursor"] = cursor
        return found

    # Usually no task of the tenant has a question, and one index lookup shows that.
    parents = [root_id] if listed("input_required", 1) else []
    askers = list[_Task]()
    for parent in parents:
        waiting = listed("input_required", max(enough, PARENTS_SEARCHED_MAX), parent=parent)
        askers += [task for task in waiting if any(one["prompt"] for one in task.questions)]
        if len(askers) >= enough:
            break
        if room := PARENTS_SEARCHED_MAX - len(parents):
            below = (*listed("waiting", room, parent=parent), *listed("running", room, parent=parent), *waiting)
            parents += [task.id for task in below if task.join is not None or task.steps is not None][:room]
    return askers

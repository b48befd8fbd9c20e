"""Chooses the parents that may add children although the reserve is used up.

If none could, a backlog of waiting parents would never shrink. Jobs therefore go on one at a time, oldest first and depth first,
which needs memory only for the children along one path of a job's tree. Each node decides for the requests that it receives.
"""

from __future__ import annotations

from typing import Final

import msgspec

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import STATUSES
from taskquorum_server.node.protocol import Native

Lineage = tuple[tuple[str, str], ...]
"""The creation time and id of each of a task's ancestors, starting with the job, and then those of the task itself."""

_ACTIVE: Final = frozenset(map(STATUSES.index, ("ready", "assigned", "running", "waiting")))
"""A parent with any other status has finished, or waits for something that may take days."""


class _Retry(msgspec.Struct):
    max_attempts: int


class Parent(msgspec.Struct):
    """The fields of a task that decide whether it has to wait for memory."""

    id: str
    parent_task_id: str | None
    created_at: str
    join: dict[str, msgspec.Raw] | None
    retry: _Retry | None


_decode: Final = msgspec.json.Decoder(Parent).decode


def read_parent(state: Native, task_id: str) -> Parent | None:
    _, text = state.task(uuid_bytes(task_id), False, False)
    return None if text is None else _decode(text)


class OldestFirst:
    """Remembers the unfinished parents that were allowed to exceed the reserve."""

    def __init__(self, state: Native) -> None:
        self._state = state
        self._admitted: dict[str, Lineage] = {}

    def admits(self, parent: Parent) -> bool:
        """Admits the parent if every parent that was admitted before is younger, is its ancestor, or has finished."""
        self._admitted = {task_id: lineage for task_id, lineage in self._admitted.items() if self._is_active(task_id)}
        own = self._lineage(parent)
        is_first = all(own[: len(other)] <= other for other in self._admitted.values())
        if is_first:
            self._admitted[parent.id] = own
        return is_first

    def _is_active(self, task_id: str) -> bool:
        return self._state.task_status(uuid_bytes(task_id))[1] in _ACTIVE

    def _lineage(self, parent: Parent) -> Lineage:
        lineage: list[tuple[str, str]] = []
        task: Parent | None = parent
        while task is not None:
            lineage.append((task.created_at, task.id))
            task = read_parent(self._state, task.parent_task_id) if task.parent_task_id else None
        return tuple(reversed(lineage))

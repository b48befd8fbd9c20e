"""Chooses the parents that may add children although the reserve is used up.

If none could, a backlog of waiting parents would never shrink. Jobs therefore go on one at a time, oldest first and depth first,
which needs memory only for the children along one path of a job's tree. Each node decides for the requests that it receives.

A job that takes long, for example because a child waits for a person, lets others pass, as long as such jobs need little memory.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from taskquorum_server._native import StateReader
from taskquorum_server.backlog.parents import Lineage, status_and_epoch

_ACTIVE: Final = ("ready", "assigned", "running", "waiting")
"""A parent with any other status has finished, or waits for something that may take days."""
SLOW_S: Final = 5.0
"""A job lets others pass once it has added no children for this long."""
SLOW_SHARE: Final = 0.1
"""The children of such jobs may take this share of the capacity. One job, or one branch of a job, may always be passed."""


class _Admitted(NamedTuple):
    lineage: Lineage
    children_bytes: int
    at: float


class OldestFirst:
    """Remembers the unfinished parents that were allowed to exceed the reserve."""

    def __init__(self, state: StateReader, clock: Callable[[], float]) -> None:
        self._state = state
        self._clock = clock
        self._admitted: dict[str, _Admitted] = {}

    def is_next(self, own: Lineage, capacity: int) -> bool:
        """Returns whether every parent that was admitted before is younger, is an ancestor, has finished, or is slow."""
        self._admitted = {task_id: one for task_id, one in self._admitted.items() if self._is_active(task_id)}
        older = [one for one in self._admitted.values() if one.lineage < own[: len(one.lineage)]]
        are_slow = all(self._clock() - one.at >= SLOW_S for one in older)
        branches = sum(not any(other.lineage[:-1] == one.lineage for other in older) for one in older)
        are_small = branches <= 1 or sum(one.children_bytes for one in older) < SLOW_SHARE * capacity
        return are_slow and are_small

    def admit(self, own: Lineage, children_bytes: int) -> None:
        task_id = own[-1][1]
        before = self._admitted.get(task_id)
        self._admitted[task_id] = _Admitted(own, children_bytes + (before.children_bytes if before else 0), self._clock())

    def _is_active(self, task_id: str) -> bool:
        return status_and_epoch(self._state, task_id)[0] in _ACTIVE

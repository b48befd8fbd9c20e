"""Skips tasks that no agent can ever run, so that they cannot starve the tasks behind them in the queue.

A scheduling pass does a limited amount of work, and restarts at the front of the queue whenever capacity changes. Thousands of
task classes that fit no agent would use up that work every time. When a pass reaches its work limit, the queued classes are
therefore checked against all agents. Those that match none are skipped until an agent changes.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import numpy as np

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.array_growth import grown
from taskquorum_server.scheduling.kernels.match_kernels import match_mix
from taskquorum_server.scheduling.name_columns import NOBODY
from taskquorum_server.scheduling.view import View

MATCHED_TOGETHER: Final = 128
_UNKNOWN, _MATCHED, _UNMATCHED = range(3)


class UnmatchedClasses:
    """Tracks the classes that match no agent. Only the policy thread uses it."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._verdicts = np.zeros(0, np.uint8)

    def forget(self) -> None:
        """Clears the record of which task classes match no agent. Call it when agents change or classes are renumbered."""
        self._verdicts = np.zeros(0, np.uint8)

    def find(self) -> bool:
        """Checks the queued classes that have not been checked yet, and returns whether any of them matches no agent."""
        view = self._view
        fleet = self._view.fleet
        verdicts = self._verdicts = grown(self._verdicts, (fleet.class_count,), _UNKNOWN)
        queued = np.unique(view.groups.klass[view.groups.active[: view.queue.cell[col.ACTIVE_COUNT]]])
        new = queued[verdicts[queued] == _UNKNOWN]
        verdicts[new] = _UNMATCHED
        offered = new[fleet.classes.labels[new, 0] & np.uint64(1 << NOBODY) == 0]
        for first in range(0, offered.size, MATCHED_TOGETHER):
            classes = offered[first : first + MATCHED_TOGETHER]
            able = np.zeros((fleet.agents.epoch.size, classes.size), np.uint8)
            match_mix(fleet.classes, fleet.agents, fleet.agent_count, classes, able)
            verdicts[classes[able.any(axis=0)]] = _MATCHED
        return bool((verdicts[new] == _UNMATCHED).any())

    @contextmanager
    def skipped(self) -> Iterator[None]:
        """Hides the queued tasks that match no agent from the placement kernel for the duration of the `with` block."""
        if self._verdicts.size == 0:
            yield
            return
        groups = self._view.groups
        cell = self._view.queue.cell
        self._verdicts = grown(self._verdicts, (self._view.fleet.class_count,), _UNKNOWN)
        active = groups.active[: cell[col.ACTIVE_COUNT]].copy()
        is_skipped = self._verdicts[groups.klass[active]] == _UNMATCHED
        cell[col.ACTIVE_COUNT] = 0
        self._activate(active[~is_skipped])
        try:
            yield
        finally:
            self._activate(active[is_skipped])

    def _activate(self, rows: col.I64) -> None:
        groups = self._view.groups
        cell = self._view.queue.cell
        places = np.arange(rows.size) + cell[col.ACTIVE_COUNT]
        groups.active[places] = rows
        groups.active_at[rows] = places
        cell[col.ACTIVE_COUNT] += rows.size

"""Sends a task back to the agent that ran it last after a wait, and to another agent after a failure.

After a wait, that agent may still hold the task's suspended coroutine, which avoids a replay. Both preferences apply only among
the agents that have room, so neither delays a task or changes the order of the queue.
"""

from typing import Final

import numpy as np

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.feed import Batch, column, has_flags
from taskquorum_server.scheduling.kernels import slice_kernels
from taskquorum_server.scheduling.view import View

RESUMES: Final = 32
"""Flag of a ready task that resumes after a wait. The batch's `agent` column then holds the agent that ran it last."""
REMEMBERED_MAX: Final = 10_000
"""Maximum number of resuming tasks whose previous agent is remembered. The oldest are dropped first, because their agents have
probably discarded the suspended coroutines already.
"""
MOVES_MAX: Final = 256
"""Maximum number of resuming tasks that one scheduling pass tries to move to their previous agent. This keeps the pass short."""


class LastAgents:
    """Remembers the preferred agent of each resuming task. Only the policy thread uses it."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._agents: dict[bytes, int] = {}
        self._failed_on: dict[bytes, int] = {}

    def apply(self, batch: Batch) -> None:
        """Records the last agent of each task in the batch that has become ready after a wait or a failure."""
        if batch.reset:
            self._agents.clear()
            self._failed_on.clear()
        self._note_failures(batch)
        if not has_flags(batch, RESUMES):
            return
        for at in np.flatnonzero(column(batch, "flags") & RESUMES)[-REMEMBERED_MAX:].tolist():
            self._agents[column(batch, "task").reshape(-1, 2)[at].tobytes()] = int(column(batch, "agent")[at])
            if len(self._agents) > REMEMBERED_MAX:
                del self._agents[next(iter(self._agents))]

    def _note_failures(self, batch: Batch) -> None:
        if not self._failed_on and not self._view.has_failures:
            return
        ids = column(batch, "task").reshape(-1, 2)
        if self._view.has_failures:
            for at in np.flatnonzero((column(batch, "run_us") > 0) & (column(batch, "success") == 0)).tolist():
                self._failed_on[ids[at].tobytes()] = int(column(batch, "agent")[at])
                if len(self._failed_on) > REMEMBERED_MAX:
                    del self._failed_on[next(iter(self._failed_on))]
        for task_id in ids[(column(batch, "op") == col.OP_READY) & (column(batch, "epoch") > 0)]:
            agent = self._failed_on.pop(task_id.tobytes(), None)
            if agent is not None and (row := self._view.row_of(task_id.tobytes())) >= 0:
                self._view.tasks.failed_on[row] = agent

    def prefer(self, found: col.Slice, count: int) -> None:
        """Moves each resuming task among the first `count` placed tasks to the agent that ran it last, if that agent has room."""
        if not self._agents:
            return
        tasks = self._view.tasks
        for at in np.flatnonzero(tasks.flags[found.task[:count]] & RESUMES)[:MOVES_MAX].tolist():
            row = int(found.task[at])
            last = self._agents.pop(self._view.task_id(found.task[at : at + 1]), None)
            if (
                last is not None
                and last != found.agent[at]
                and tasks.devices[row] == 0
                and last not in self._view.excluded_agents(row)
            ):
                self._move(found, at, last)

    def _move(self, found: col.Slice, at: int, last: int) -> None:
        view = self._view
        fleet = self._view.fleet
        t = view.tasks
        c = fleet.classes
        a = fleet.agents
        m = fleet.match
        if last >= fleet.agent_count or not a.placeable[last]:
            return
        klasses = t.klass[found.task[at : at + 1]].astype(np.int64)
        cost = np.empty((1, fleet.agent_count), np.int64)
        slice_kernels.score_classes(c, a, m, view.queue.cell, view.weights, fleet.agent_count, klasses, cost)
        if cost[0, last] < 0:
            return
        picks = np.array([at], np.int64)
        old = np.empty(1, np.int64)
        terms = found.terms[at].copy()
        slice_kernels.take_out(t, c, a, found.task, picks, 1, found.agent, old)
        # `put_back` only moves a task if that raises its score, so set the score of the current placement to 0.
        found.terms[at] = 0
        new = np.array([last], np.int64)
        if slice_kernels.put_back(t, c, a, m, view.weights, found.task, picks, 1, old, new, found.agent, found.terms):
            found.other[at] = old[0]
            found.other_terms[at] = terms
            view.queue.cell[col.CAPACITY] += 1
        else:
            found.terms[at] = terms

"""Sends a task back to the agent that ran it last after a wait, and to other agents after a failure.

After a wait, that agent may still hold the task's suspended coroutine, which avoids a replay. Both preferences apply only among
the agents that have room, with one exception. A task's last attempt waits a while for an agent on which it has not failed.
"""

import heapq
from typing import Final

import numpy as np

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.feed import Batch, column, has_flags
from taskquorum_server.scheduling.preemption import eligible_agents
from taskquorum_server.scheduling.view import View

REMEMBERED_MAX: Final = 10_000
"""Maximum number of resuming tasks, and of failed tasks, whose agents are remembered. The oldest are dropped first."""
FAILED_AGENTS_MAX: Final = 16
MOVES_MAX: Final = 256
"""Maximum number of resuming tasks that one scheduling pass tries to move to their previous agent. This keeps the pass short."""
PATIENCE_US: Final = 30_000_000
"""How long a last attempt waits for an agent on which its task has not failed. It waits at most half the time to its deadline."""


class LastAgents:
    """Remembers the agents of resuming and failed tasks. Only the policy thread uses it."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._agents: dict[bytes, int] = {}
        self._failed_on: dict[bytes, list[int]] = {}
        """The agents on which each task has failed, with the latest last."""
        self._patience_ends_us: list[int] = []

    def apply(self, batch: Batch, now_us: int) -> None:
        """Records the last agent of each task in the batch that has become ready after a wait or a failure."""
        if batch.reset:
            self._agents.clear()
            self._failed_on.clear()
        self._note_failures(batch, now_us)
        if self._patience_ends_us and self._view.have_matches_changed:
            self._review_patience(now_us)
        if not has_flags(batch, col.RESUMES):
            return
        for at in np.flatnonzero(column(batch, "flags") & col.RESUMES)[-REMEMBERED_MAX:].tolist():
            self._agents[column(batch, "task").reshape(-1, 2)[at].tobytes()] = int(column(batch, "agent")[at])
            if len(self._agents) > REMEMBERED_MAX:
                del self._agents[next(iter(self._agents))]

    def _note_failures(self, batch: Batch, now_us: int) -> None:
        for task_id, agent in self._view.failures:
            others = [other for other in self._failed_on.pop(task_id, ()) if other != agent]
            self._failed_on[task_id] = [*others, agent][-FAILED_AGENTS_MAX:]
            if len(self._failed_on) > REMEMBERED_MAX:
                del self._failed_on[next(iter(self._failed_on))]
        if not self._failed_on:
            return
        ids = column(batch, "task").reshape(-1, 2)
        for task_id in ids[(column(batch, "op") == col.OP_READY) & (column(batch, "epoch") > 0)]:
            agents = self._failed_on.get(task_id.tobytes())
            if agents is not None and (row := self._view.row_of(task_id.tobytes())) >= 0:
                self._avoid(row, agents, now_us)

    def _avoid(self, row: int, failed_on: list[int], now_us: int) -> None:
        """Keeps a task off the agents on which it has failed. If it has tried them all, it avoids only the latest."""
        view = self._view
        t = view.tasks
        has_untried = self._has_untried_agent(row, failed_on)
        t.failed_on[row] = view.list_agents(failed_on if has_untried else failed_on[-1:])
        if has_untried and t.flags[row] & col.LAST_CHANCE:
            until_us = int(t.ready[row]) + PATIENCE_US
            if t.deadline[row] > 0:
                spare_us = int(t.deadline[row] - t.path[row] - view.shares.late[t.klass[row]]) - now_us
                until_us = min(until_us, now_us + spare_us // 2)
            t.patient_until[row] = until_us
            heapq.heappush(self._patience_ends_us, until_us)

    def _has_untried_agent(self, row: int, failed_on: list[int]) -> bool:
        is_untried = eligible_agents(self._view, row)
        is_untried[failed_on] = False
        return bool(is_untried.any())

    def _review_patience(self, now_us: int) -> None:
        """Ends the waits for agents that have gone."""
        view = self._view
        t = view.tasks
        for row in np.flatnonzero((t.patient_until > now_us) & ((t.state == col.QUEUED) | (t.state == col.STALLED))).tolist():
            if not self._has_untried_agent(row, view.agents_listed_at(int(t.failed_on[row]))):
                t.patient_until[row] = 0

    def end_patience(self, now_us: int) -> None:
        """Gives the tasks another turn that have waited long enough for an untried agent."""
        while self._patience_ends_us and self._patience_ends_us[0] <= now_us:
            heapq.heappop(self._patience_ends_us)
            self._view.queue.cell[col.CAPACITY] += 1

    def prefer(self, found: col.Slice, count: int) -> None:
        """Moves each resuming task among the first `count` placed tasks to the agent that ran it last, if that agent has room."""
        if not self._agents:
            return
        view = self._view
        for at in np.flatnonzero(view.tasks.flags[found.task[:count]] & col.RESUMES)[:MOVES_MAX].tolist():
            last = self._agents.pop(view.task_id(found.task[at : at + 1]), None)
            if last is not None and last < view.fleet.agent_count:
                view.move_placed(found, at, last)

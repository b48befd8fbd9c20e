"""Sends busy agents their next task in advance, so that no slot sits idle while the task is transferred.

Prefetching only helps if a slot is about to become free and a task is waiting for it, and it must never delay another task.
Nothing is prefetched while a slot is reserved or a gang is waiting. A task is only prefetched if it would be next in line for
that slot, is idempotent, and has no constraints beyond its agent requirements. It keeps its queue position, so the first agent
with a free slot gets the longest-waiting task, even if another agent has prefetched it.

An agent starts a prefetched task without a handshake, which would cost the time that prefetching saves. A recalled task can
therefore briefly run twice, and its late result is rejected.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.array_growth import grown
from taskquorum_server.scheduling.columns import I64
from taskquorum_server.scheduling.feed import Batch, column, has_flags
from taskquorum_server.scheduling.kernels import group_kernels, prefetch_kernels, queue_kernels
from taskquorum_server.scheduling.view import View


class Prefetch:
    """Tracks which agent has prefetched which task. Only the policy thread uses it."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._prefetched: I64 = np.zeros(0, np.int64)
        """Row of each agent's prefetched task, or −1. An entry is only valid if that row still points back to the agent."""
        self._chances = np.zeros(0)
        self._ending: I64 = np.zeros(0, np.int64)
        self._has_prefetched = False
        self._has_candidates = False
        """Whether any task since the last reset was idempotent or prefetched. Until then, a search for tasks would find none."""
        self._ended, self._rates = np.zeros((1, k.AHEAD_BINS)), np.zeros((1, k.AHEAD_BINS))
        """Histograms of attempt durations, and the rate at which attempts finish at each age. There is one row per requirement
        class, plus a last row for all classes together (see `prefetch_kernels.learn`).
        """

    def warm_up(self) -> None:
        """Calls the prefetch kernels that placing a simple task does not use, so that they are compiled in advance (see
        `warmup.warm`).
        """
        view = self._view
        fleet = view.fleet
        none = np.zeros(0, np.int64)
        prefetch_kernels.learn(self._ended, self._rates, none, none)
        row = int(np.flatnonzero(view.tasks.state == col.QUEUED)[0])
        lent = np.full(fleet.agent_count, -1)
        terms = np.zeros((1, k.TERMS), np.int16)
        prefetch_kernels.lend_elsewhere(
            view.tasks, view.queue, fleet.classes, fleet.agents, fleet.match, fleet.agent_count, row, 0, lent, terms
        )

    def apply(self, batch: Batch) -> None:
        """Applies a batch, removing from the queue the tasks that the log reports as prefetched."""
        view = self._view
        agents = view.fleet.agents.epoch.size
        if batch.reset:
            self._prefetched[:] = -1
            self._has_prefetched = self._has_candidates = False
            self._ended = np.zeros((1, k.AHEAD_BINS))
            self._rates = np.zeros((1, k.AHEAD_BINS))
        self._has_candidates = self._has_candidates or has_flags(batch, col.IDEMPOTENT | col.AHEAD)
        if not np.count_nonzero(view.fleet.prefetch):
            return
        if self._prefetched.size < agents:
            self._prefetched = grown(self._prefetched, (agents,), -1)
            self._chances = np.zeros(self._prefetched.size)
            self._ending = np.zeros(self._prefetched.size, np.int64)
        self._learn()
        if not has_flags(batch, col.AHEAD):
            return
        at_agent = column(batch, "flags") & col.AHEAD != 0
        for at in np.flatnonzero(at_agent & (column(batch, "op") == col.OP_READY)).tolist():
            hi, lo = column(batch, "task").reshape(-1, 2)[at]
            row = int(queue_kernels.find(view.tasks, view.queue.table, hi, lo))
            if row >= 0 and view.tasks.state[row] == col.QUEUED:
                self.dequeue(row, int(column(batch, "agent")[at]))

    def _learn(self) -> None:
        view = self._view
        classes = view.fleet.class_kind.size
        if len(self._ended) <= classes:
            more = np.zeros((classes + 1 - len(self._ended), k.AHEAD_BINS))
            self._ended = np.vstack((self._ended[:-1], more, self._ended[-1:]))
            self._rates = np.vstack((self._rates[:-1], more, self._rates[-1:]))
        for attempts in view.ended:
            prefetch_kernels.learn(self._ended, self._rates, attempts.klass, attempts.run_us)

    def requeue_first(self) -> tuple[int, int] | None:
        """Finds the longest-waiting prefetched task that could start on a free agent now, and puts it back in the queue.

        Returns the task's row and the agent that had prefetched it, or None. Call it before each scheduling pass.
        """
        if not self._has_prefetched:
            return None
        view = self._view
        row = int(
            prefetch_kernels.first_in_line(
                view.tasks,
                view.queue,
                view.fleet.classes,
                view.fleet.agents,
                view.fleet.match,
                view.fleet.agent_count,
                self._prefetched,
            )
        )
        if row < 0:
            return None
        agent = int(view.tasks.agent[row])
        view.tasks.agent[row] = self._prefetched[agent] = -1
        group_kernels.push(view.tasks, view.queue, view.groups, row)
        return row, agent

    def dequeue(self, row: int, agent: int) -> None:
        """Removes a task from the queue because `agent` has prefetched it."""
        view = self._view
        if view.tasks.state[row] == col.QUEUED:
            view.ensure_tasks(1)
            prefetch_kernels.set_aside(view.tasks, view.queue, row, agent, self._prefetched)
            self._has_prefetched = True

    def find_ending(self, now_us: int) -> I64 | None:
        """Returns the running tasks that are most likely to finish soon, on agents that can prefetch.

        It returns no more tasks than are waiting, and None if nothing may be prefetched now.
        """
        view = self._view
        cell = view.queue.cell
        fleet = view.fleet
        if not self._has_candidates or (view.queued == 0 and not self._has_prefetched):
            return None
        if not fleet.prefetch.any() or cell[col.RESERVED_COUNT] > 0 or view.queue.gangs.waiting.any():
            return None
        count = fleet.agent_count
        self._has_prefetched = (
            prefetch_kernels.ends_soon(
                view.tasks, fleet.agents, count, now_us, fleet.prefetch, self._prefetched, self._ended, self._rates,
                self._chances, self._ending,
            )
            > 0
        )  # fmt: skip
        likely = np.flatnonzero((self._chances[:count] >= k.AHEAD_CHANCE) & (self._prefetched[:count] < 0))
        if likely.size == 0:
            return None
        likely = likely[np.argsort(-self._chances[likely], kind="stable")[: max(1, min(view.queued, k.SLICE_TASKS))]]
        return self._ending[likely]

    def reassign(self, ending: I64, terms: NDArray[np.int16]) -> tuple[int, int] | None:
        """Moves a prefetched task to an agent that is much more likely to have a free slot soon.

        The task that is least likely to start soon moves to the agent that is running `ending[0]`. This is only used when no
        other task is waiting. Returns the task's row and its new agent, or None. `terms` (i16[1, TERMS]) receives the components
        of the task's score on the new agent.
        """
        view = self._view
        fleet = view.fleet
        count = fleet.agent_count
        holding = np.flatnonzero(self._prefetched[:count] >= 0)
        if holding.size == 0:
            return None
        worst = int(holding[np.argmin(self._chances[holding])])
        best = int(view.tasks.agent[ending[0]])
        if self._chances[best] < k.AHEAD_BETTER * self._chances[worst]:
            return None
        row = int(self._prefetched[worst])
        reassigned = prefetch_kernels.lend_elsewhere(
            view.tasks, view.queue, fleet.classes, fleet.agents, fleet.match, count, row, best, self._prefetched, terms
        )
        return (row, best) if reassigned else None

    @contextmanager
    def tentatively_freed(self, ending: I64) -> Iterator[None]:
        """Treats the running tasks in `ending` as finished inside the `with` block, so that their capacity can be assigned.
        Placements made in the block do not count against rate limits.
        """
        view = self._view
        cell = view.queue.cell
        limits = view.shares.limits
        next_at = limits.next_at.copy()
        prefetch_kernels.vacate(view.tasks, view.fleet.classes, view.fleet.agents, ending, -1)
        cell[col.CAPACITY] += 1
        try:
            yield
        finally:
            prefetch_kernels.vacate(view.tasks, view.fleet.classes, view.fleet.agents, ending, 1)
            cell[col.CAPACITY] += 1
            limits.next_at[:] = next_at

    def assign(self, rows: I64, agents: I64, now_us: int) -> NDArray[np.bool_]:
        """Makes busy agents prefetch the tasks that were tentatively placed on them, and requeues any that are not eligible.

        Returns a mask of the tasks that were prefetched.
        """
        view = self._view
        fleet = view.fleet
        cell = view.queue.cell
        accepted = np.zeros(rows.size, np.uint8)
        # Prefetch nothing if an agent is reserved for a waiting task, because that task needs the slots that are about to become
        # free.
        if cell[col.RESERVED_COUNT] == 0:
            prefetch_kernels.lend(
                view.tasks, view.queue, fleet.classes, fleet.agents, view.shares, rows, agents, self._prefetched, now_us, accepted
            )
        view.end_reservations()
        chosen: NDArray[np.bool_] = accepted != 0
        self._has_prefetched |= bool(chosen.any())
        queue_kernels.requeue(view.tasks, view.queue, view.groups, fleet.classes, fleet.agents, view.shares, rows[~chosen])
        return chosen

"""Prefetch: agents without a free slot get their next task in advance, so that its transfer costs no slot time.

It pays only where a slot becomes free soon and a task waits for it, and it must never delay anything. So nothing is prefetched
while a slot is reserved for a task, or a gang waits for several; a task is prefetched only if it would be next at the very slot
that becomes free, may run twice, and needs nothing but an agent. It keeps its place in the queue: the first agent with a free
slot gets the task that has waited longest, whichever agent has prefetched it.

An agent starts a prefetched task without a handshake, which would cost the time that prefetching saves. So a recalled task may
run twice for a moment; its late result is refused.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.array_growth import grown
from taskquorum_server.scheduling.columns import I64
from taskquorum_server.scheduling.feed import Batch, column
from taskquorum_server.scheduling.kernels import group_kernels, prefetch_kernels, queue_kernels
from taskquorum_server.scheduling.view import View


class Prefetch:
    """Which agent has prefetched which task. One owner: the policy."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._prefetched: I64 = np.zeros(0, np.int64)
        """Per agent the row of its prefetched task, −1 for none; valid only if the row says so too."""
        self._chances = np.zeros(0)
        self._ending: I64 = np.zeros(0, np.int64)
        self._has_prefetched = False
        self._ended, self._rates = np.zeros((1, k.AHEAD_BINS)), np.zeros((1, k.AHEAD_BINS))
        """Of each class and of all together: how long attempts ran, and at which rate they end; see `prefetch_kernels.learn`."""

    def warm_up(self) -> None:
        """Calls the kernels that a first decision does not need; see `warmup.warm`."""
        view = self._view
        fleet, none = view.fleet, np.zeros(0, np.int64)
        prefetch_kernels.learn(self._ended, self._rates, none, none)
        row = int(np.flatnonzero(view.tasks.state == col.QUEUED)[0])
        lent, terms = np.full(fleet.agent_count, -1), np.zeros((1, k.TERMS), np.int16)
        prefetch_kernels.lend_elsewhere(
            view.tasks, view.queue, fleet.classes, fleet.agents, fleet.match, fleet.agent_count, row, 0, lent, terms
        )

    def apply(self, batch: Batch) -> None:
        """Follows the view: tasks that the log reports as prefetched leave the queue."""
        view = self._view
        agents = view.fleet.agents.epoch.size
        if batch.reset:
            self._prefetched[:] = -1
            self._has_prefetched = False
            self._ended, self._rates = np.zeros((1, k.AHEAD_BINS)), np.zeros((1, k.AHEAD_BINS))
        if not view.fleet.prefetch.any():
            return
        if self._prefetched.size < agents:
            self._prefetched = grown(self._prefetched, (agents,), -1)
            self._chances, self._ending = np.zeros(self._prefetched.size), np.zeros(self._prefetched.size, np.int64)
        self._learn()
        at_agent = column(batch, "flags") & col.AHEAD != 0
        for at in np.flatnonzero(at_agent & (column(batch, "op") == col.OP_READY)).tolist():
            hi, lo = column(batch, "task").reshape(-1, 2)[at]
            row = int(queue_kernels.find(view.tasks, view.queue.table, hi, lo))
            if row >= 0 and view.tasks.state[row] == col.QUEUED:
                self.dequeue(row, int(column(batch, "agent")[at]))

    def _learn(self) -> None:
        view = self._view
        classes = view.fleet.classes.kind.size
        if len(self._ended) <= classes:
            more = np.zeros((classes + 1 - len(self._ended), k.AHEAD_BINS))
            self._ended = np.vstack((self._ended[:-1], more, self._ended[-1:]))
            self._rates = np.vstack((self._rates[:-1], more, self._rates[-1:]))
        for klass, _, run_us in view.ended:
            prefetch_kernels.learn(self._ended, self._rates, klass, run_us)

    def requeue_first(self) -> tuple[int, int] | None:
        """Before a slice: if some agent has a free slot, the first prefetched task for it returns to the queue. Its row and
        the agent that has prefetched it."""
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
        """Takes a queued row out of the queue, as an agent has prefetched it."""
        view = self._view
        if view.tasks.state[row] == col.QUEUED:
            view.ensure_tasks(1)
            prefetch_kernels.set_aside(view.tasks, view.queue, row, agent, self._prefetched)
            self._has_prefetched = True

    def find_ending(self, now_us: int) -> I64 | None:
        """The running tasks that are likeliest to end soon, on agents that can prefetch, at most as many as tasks wait for a
        slot; None when nothing may be prefetched now."""
        view = self._view
        cell, fleet = view.queue.cell, view.fleet
        if view.queued == 0 and not self._has_prefetched:
            return None
        if not fleet.prefetch.any() or cell[col.KEPT] >= 0 or cell[col.HARD_ROW] >= 0 or view.queue.gangs.waiting.any():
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
        """When no other task waits: the prefetched task that is least likely to begin soon moves to the agent of `ending[0]`,
        if that is much likelier to begin it. The task's row and that agent; `terms` i16[1, TERMS] get its score there."""
        view = self._view
        fleet = view.fleet
        count = fleet.agent_count
        holding = np.flatnonzero(self._prefetched[:count] >= 0)
        if holding.size == 0:
            return None
        worst, best = int(holding[np.argmin(self._chances[holding])]), int(view.tasks.agent[ending[0]])
        if self._chances[best] < k.AHEAD_BETTER * self._chances[worst]:
            return None
        row = int(self._prefetched[worst])
        reassigned = prefetch_kernels.lend_elsewhere(
            view.tasks, view.queue, fleet.classes, fleet.agents, fleet.match, count, row, best, self._prefetched, terms
        )
        return (row, best) if reassigned else None

    @contextmanager
    def tentatively_freed(self, ending: I64) -> Iterator[None]:
        """Decisions inside are made as if these tasks had ended. They change no rate, and reserve no slot."""
        view = self._view
        cell, limits = view.queue.cell, view.shares.limits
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
        """Of the decisions made as if slots were free: which tasks are prefetched, bool[n]. The others wait as before."""
        view = self._view
        fleet, cell = view.fleet, view.queue.cell
        accepted = np.zeros(rows.size, np.uint8)
        # A task that needs a reserved slot would find it among those that become free.
        if cell[col.KEPT] < 0:
            prefetch_kernels.lend(
                view.tasks, view.queue, fleet.classes, fleet.agents, view.shares, rows, agents, self._prefetched, now_us, accepted
            )
        cell[col.KEPT] = cell[col.HARD_ROW] = -1
        chosen: NDArray[np.bool_] = accepted != 0
        self._has_prefetched |= bool(chosen.any())
        queue_kernels.requeue(view.tasks, view.queue, view.groups, fleet.classes, fleet.agents, view.shares, rows[~chosen])
        return chosen

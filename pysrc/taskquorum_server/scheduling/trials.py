"""Now and then gives a task to an agent that gets none, to learn whether it is fast.

Without trials, a new agent or one that was once slow would never be measured while a known agent has room. Only an agent that
suits the task as well as any other is tried, and never with a critical task or one that has a deadline.
"""

from typing import Final

import numpy as np

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.array_growth import grown
from taskquorum_server.scheduling.kernels import feedback_kernels, group_kernels, match_kernels
from taskquorum_server.scheduling.speeds import SAMPLES_MIN
from taskquorum_server.scheduling.view import View

NEW_EVERY: Final = 3
"""An agent that is not measured yet is tried after this many tasks of a class have finished."""
EVERY: Final = 20
SLOWNESS_MAX: Final = 5.0
"""Other agents are tried after EVERY tasks. That number is multiplied by the last one's slowness, up to SLOWNESS_MAX, so that
trials add about one part in EVERY to the total time.
"""
PAUSE_US: Final = 1_000_000
"""Minimum time between two trials of measured agents for one class. Each trial interrupts direct assignment."""
CLASSES_CHECKED_MAX: Final = 8


class Trials:
    """Only the policy thread uses this object."""

    def __init__(self, view: View) -> None:
        self._view = view
        self.due: dict[int, int] = {}
        """The agent that gets the next task of each class."""
        self._check_at = np.zeros(0, np.int64)
        """The number of finished tasks at which each class is checked again."""
        self._next_trial: dict[int, tuple[int, int]] = {}
        """The number of finished tasks, and the time, from which a class may try a measured agent again."""
        self._version = 0

    def clear(self) -> None:
        self.due.clear()
        self._check_at[:] = 0
        self._next_trial.clear()

    def review(self, now_us: int) -> None:
        """Looks for agents to try, once for each review of the speeds. While tasks are queued, every agent gets work anyway."""
        view = self._view
        if self._version == view.speeds.version or view.queued > 0:
            return
        self._version = view.speeds.version
        finished = view.speeds.samples.finished
        self._check_at = grown(self._check_at, (finished.size,), 0)
        waited = finished - np.maximum(self._check_at[: finished.size], NEW_EVERY)
        classes = np.flatnonzero(waited >= 0)
        for klass in classes[np.argsort(-waited[classes], kind="stable")[:CLASSES_CHECKED_MAX]].tolist():
            self._check_at[klass] = finished[klass] + 1
            if (agent := self._find_agent(klass, now_us)) is not None:
                self.due[klass] = agent

    def _find_agent(self, klass: int, now_us: int) -> int | None:
        """Returns the agent with a free slot that has gone longest without a task of the class, if its trial is due."""
        view = self._view
        fleet = view.fleet
        a = fleet.agents
        count = fleet.agent_count
        p = view.speeds.samples
        row = match_kernels.match_row(fleet.classes, a, fleet.match, view.queue.cell, count, klass)
        match = np.where(a.placeable[:count] != 0, fleet.match.value[row, :count], -1)
        success = fleet.match.success[row, :count]
        suits = (match >= 0) & (match == match.max())
        suits &= (success == success[suits].max(initial=0)) & (a.leased[:count, 0] < a.total[:count, 0])
        agents, rows = view.speeds.of_class(klass)
        passed_over = np.full(count, p.finished[klass])
        passed_over[agents] -= p.seen_at[rows]
        is_new = np.ones(count, np.bool_)
        is_new[agents] = (p.weight[rows] < SAMPLES_MIN) & (p.trials[rows] < SAMPLES_MIN)
        is_due = is_new & (passed_over >= NEW_EVERY)
        from_finished, from_us = self._next_trial.get(klass, (0, 0))
        if p.finished[klass] >= from_finished and now_us >= from_us:
            is_due |= passed_over >= EVERY
        return int(np.argmax(np.where(suits & is_due, passed_over, -1))) if (suits & is_due).any() else None

    def give(self, found: col.Slice, count: int, now_us: int) -> None:
        """Moves one of the first `count` placed tasks to each agent whose trial is due."""
        view = self._view
        t = view.tasks
        last_of_class = {klass: at for at, klass in enumerate(t.klass[found.task[:count]].tolist())}
        for klass in [klass for klass in last_of_class if klass in self.due]:
            agent = self.due.pop(klass)
            at = last_of_class[klass]
            row = found.task[at]
            is_urgent = t.deadline[row] > 0 or group_kernels.lane_of(int(t.priority[row])) == col.CRITICAL
            if not is_urgent and not t.flags[row] & col.RESUMES and view.move_placed(found, at, agent, must_suit=True):
                self._record(klass, agent, now_us)
            else:
                self._check_at[klass] = view.speeds.samples.finished[klass] + EVERY

    def _record(self, klass: int, agent: int, now_us: int) -> None:
        view = self._view
        p = view.speeds.samples
        finished = int(p.finished[klass])
        row = feedback_kernels.pair_row(p.keys, (klass << 32) | agent, True, p.room)
        if row < 0:
            self._check_at[klass] = np.iinfo(np.int64).max  # The table is full, so a trial teaches nothing.
            return
        speeds = view.speeds.relative(klass, view.fleet.agent_count)
        slowness = min(speeds.max() / speeds[agent], SLOWNESS_MAX)
        self._check_at[klass] = finished + NEW_EVERY
        self._next_trial[klass] = finished + round(EVERY * slowness), now_us + PAUSE_US
        p.seen_at[row] = finished
        p.trials[row] += 1
        # The old samples may be outdated, so the trial weighs a third.
        p.weight[row] = min(p.weight[row], SAMPLES_MIN)

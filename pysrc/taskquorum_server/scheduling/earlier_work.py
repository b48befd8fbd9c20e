"""Adds up the work that a task does before and after its waits, so that it is learned as one duration."""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.prediction import Runs

REMEMBERED_MAX: Final = 20_000
"""Maximum number of waiting tasks whose work is remembered. Those that have waited longest are dropped first."""
MAIN_SHARE: Final = 0.8
"""A task that ran on several agents says something about an agent's speed only if that agent did this much of its work."""


@dataclass(slots=True)
class _Work:
    klass: int
    """The class of the first attempt. Later attempts have another, because they need an agent that can replay steps."""
    by_agent: Counter[int] = field(default_factory=Counter)


class EarlierWork:
    def __init__(self) -> None:
        self._tasks: dict[bytes, _Work] = {}

    def combine(
        self, attempts: Runs, agents: col.I64, ids: col.U64, flags: col.U16, successes: col.I8
    ) -> tuple[Runs, col.I64, NDArray[np.bool_]]:
        """Takes finished attempts, and remembers those that end in a wait.

        Returns a copy in which each success stands for its whole task, the agent that did each task's work (−1 if none did most
        of it), and which of the attempts continued a task in a class of their own.
        """
        tasks = Runs._make(values.copy() for values in attempts)
        main_agents = agents.copy()
        continued = np.zeros(agents.size, np.bool_)
        for at in np.flatnonzero(flags & (col.SUSPENDED | col.RESUMES | col.HAS_STEPS)).tolist():
            task_id = ids[at].tobytes()
            is_suspended = flags[at] & col.SUSPENDED
            if not is_suspended and not (successes[at] and task_id in self._tasks):
                continue
            work = self._tasks.pop(task_id, None) or _Work(int(attempts.klass[at]))
            work.by_agent[int(agents[at])] += int(attempts.run_us[at])
            continued[at] = attempts.klass[at] != work.klass
            if is_suspended:
                self._remember(task_id, work)
                continue
            [(agent, agent_us)] = work.by_agent.most_common(1)
            tasks.klass[at] = work.klass
            tasks.run_us[at] = tasks.held[at] = work.by_agent.total()
            tasks.bound[at] = 0
            main_agents[at] = agent if agent_us >= MAIN_SHARE * work.by_agent.total() else -1
        return tasks, main_agents, continued

    def _remember(self, task_id: bytes, work: _Work) -> None:
        self._tasks[task_id] = work
        if len(self._tasks) > REMEMBERED_MAX:
            del self._tasks[next(iter(self._tasks))]

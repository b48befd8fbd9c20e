"""Agents that are away: a decision takes a while to reach them, and each may fetch its next task ahead.

An agent begins what it has at hand the moment its attempt ends. What the policy gives to another agent meanwhile is recalled;
that takes as long to reach it, so it may begin it in vain, but never loses time by it: nothing else could have come sooner.
"""

from typing import Any

import numpy as np

from bench.scheduling.engine import Engine
from taskquorum_server.scheduling import columns as col


class Away(Engine):
    """An engine whose agents, told with `prefetch`, are `delay_us` away; its tasks are `idempotent`."""

    def __init__(self, *arguments: Any, **more: Any) -> None:
        super().__init__(*arguments, **more)
        self._at_hand: dict[int, tuple[int, int]] = {}
        """By agent: the task, and when it is there."""
        self._holder: dict[int, int] = {}
        self.fetched = self.begun = 0
        """Tasks fetched ahead, and those that began where they were at hand."""

    def begins(self, number: int, agent: int, now: int) -> None:
        self._recall(number)
        super().begins(number, agent, now)

    def _recall(self, number: int) -> None:
        holder = self._holder.pop(number, None)
        if holder is not None:
            del self._at_hand[holder]

    def _end(self, number: int, now: int) -> None:
        super()._end(number, now)
        agent = self.tasks[number].agent
        if agent not in self._at_hand:
            return
        following, there = self._at_hand[agent]
        self._recall(following)
        self.begun += 1
        task = self.tasks[following]
        self._starts(following, agent, max(now, there))
        self._told.rows.append((
            col.OP_TAKEN, following, task.klass, agent, task.priority, task.tenant, task.ready_us, 0, task.unit, task.position,
            task.expected_us, task.size,
        ))  # fmt: skip

    def _turn(self, now: int) -> None:
        super()._turn(now)
        found = self.policy.prefetch(now)
        if found is None:
            return
        numbers = np.frombuffer(found.task_ids, np.uint64)[1::2].tolist()
        for number, agent in zip(numbers, np.frombuffer(found.agents, np.uint32).tolist(), strict=True):
            if agent in self._at_hand or self.tasks[number].start_us >= 0:
                raise RuntimeError(f"task {number} cannot be fetched ahead by agent {agent}")
            self._recall(number)
            self._at_hand[agent], self._holder[number] = (number, now + self._delay_us), agent
            self.fetched += 1

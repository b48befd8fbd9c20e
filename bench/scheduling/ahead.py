"""Simulates remote agents, which receive decisions after a delay and may prefetch their next task.

An agent starts its prefetched task as soon as its current attempt finishes. If the policy gives that task to another agent in the
meantime, the prefetch is recalled. The recall has the same delay, so the agent may start the task needlessly. This costs no time,
because no other task could have arrived sooner.
"""

from typing import Any

import numpy as np

from bench.scheduling.engine import Engine
from taskquorum_server.scheduling import columns as col


class Away(Engine):
    """An engine whose agents are `delay_us` away from the leader. It needs agents with `prefetch` and `idempotent` tasks."""

    def __init__(self, *arguments: Any, **more: Any) -> None:
        super().__init__(*arguments, **more)
        self._at_hand: dict[int, tuple[int, int]] = {}
        """Maps each agent to its prefetched task and the time at which that task arrives."""
        self._holder: dict[int, int] = {}
        self.fetched = self.begun = 0
        """Number of prefetched tasks, and the number of them that started on the agent that prefetched them."""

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
                raise RuntimeError(
                    f"policy bug: agent {agent} must not prefetch task {number}. The task has started, or the agent "
                    "already has a prefetch."
                )
            self._recall(number)
            self._at_hand[agent], self._holder[number] = (number, now + self._delay_us), agent
            self.fetched += 1

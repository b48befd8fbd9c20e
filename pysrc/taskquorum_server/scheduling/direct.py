"""Chooses, for each task type, the agents to which the state machine may assign tasks directly.

While no task is queued, the state machine assigns a task to one of these agents in the same command that makes the task ready,
without waiting for the scheduler (`rust/machine/src/tasks/direct.rs`). The state machine cannot compare agents, so the scheduler
only lists ("announces") agents that differ in nothing but load. It only does so for types whose tasks all have the same
requirements and need nothing but slots.

A list is only sent if no queued task can run on its agents, or if all queued tasks are interchangeable. In the second case, an
agent that finishes a task gets the next one in the same command.
"""

from itertools import islice
from typing import Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.kernels import explain_kernels
from taskquorum_server.scheduling.view import View

AGENTS_MAX: Final = 32
"""Maximum number of agents per task type that may receive tasks without going through the scheduler. It matches the limit in
`machine::limits`.
"""
TYPES_MAX: Final = 256
"""Maximum number of task types that may be assigned without going through the scheduler. Beyond it, the oldest type is removed.
"""
TYPES_CHECKED_MAX: Final = 8
"""Limits the work of choosing agents for direct assignment. The choice is skipped if it involves more task types than this, or
more distinct sets of requirements among the queued tasks.
"""
RENEWAL_US: Final = 1_000_000
"""Time after which a task type's list of agents for direct assignment is sent again, if tasks of that type still reach the
scheduler. The first message may have been lost.
"""
ROWS_PER_US: Final = 10
"""Limits the CPU time spent scanning the queue for direct assignment. After scanning n task rows, the next scan waits n /
ROWS_PER_US microseconds.
"""
NEAR: Final = k.SCALE * 500
"""An agent gets direct assignments only if its score, ignoring load, is within this distance of the best agent's score. The value
is a third of the weight that load has in the score.
"""
BUSY: Final = 9000
"""An agent that reports a load above this value, in basis points, gets no direct assignments if another agent is clearly less
busy. If all agents are about equally busy, the scheduler would have no better choice than the state machine.
"""
LESS_BUSY: Final = 2000
"""Difference in reported load, in basis points, from which one agent counts as clearly less busy than another."""

_encode: Final = msgspec.json.Encoder().encode
_Agents = tuple[tuple[int, int], ...]
"""(index, agent epoch) pairs, in the order in which the agents receive tasks."""


def _distinct(indexes: NDArray[np.int64]) -> list[int]:
    """Returns the distinct values in ascending order. It is much faster than `np.unique` for small indexes."""
    found: list[int] = np.bincount(indexes).nonzero()[0].tolist()
    return found


class DirectAssignment:
    """Tracks the lists of agents to which the state machine may assign tasks without the scheduler. Only the scheduler's thread
    uses it.
    """

    def __init__(self, view: View) -> None:
        self._view = view
        self._announced: dict[int, tuple[_Agents, int]] = {}
        """The list of agents that was last sent for each task type, and the time at which it was sent. The oldest entry comes
        first.
        """
        self._seen = (0, 0)
        """The number of classes and the version of the agents at the last review. A change of either starts another review."""
        self._unreviewed: dict[int, None] = {}
        self._review_at_us = 0
        self._next_check_us = 0

    def clear(self) -> None:
        """Discards the record of which agent lists were sent, so that they are sent again. After a leader change or a rejected
        proposal, they may not have reached the log.
        """
        self._announced.clear()
        self._next_check_us = 0

    def with_decision(self, rows: NDArray[np.int64], now_us: int) -> bytes:
        """Returns the encoded lists of agents that may receive tasks directly, or b"" if there is nothing to send.

        The lists are passed to `policy_assign` together with the assignments of the tasks in `rows`. They are only sent if no
        queued task can run on the listed agents, or if all queued tasks are interchangeable.
        """
        view = self._view
        kinds = _distinct(view.fleet.class_kind[view.tasks.klass[rows]])
        if view.queued == 0:
            kinds = [kind for kind in kinds if self._is_due(kind, now_us)]
        if not kinds or len(kinds) > TYPES_CHECKED_MAX or now_us < self._next_check_us:
            return b""
        state = view.tasks.state[: int(view.queue.cell[col.USED])]
        self._next_check_us = now_us + state.size // ROWS_PER_US
        waiting = np.flatnonzero((state == col.QUEUED) | (state == col.STALLED) | (state == col.GATHERED))
        if waiting.size == 0 or self._is_unplaceable(waiting):
            return self._announce(
                {kind: agents for kind in kinds if (agents := self._equivalent_agents(kind)) or kind in self._announced}, now_us
            )
        kind = int(view.fleet.class_kind[view.tasks.klass[waiting[0]]])
        if kind in kinds and self._are_interchangeable(waiting) and (agents := self._equivalent_agents(kind)):
            return self._announce({kind: agents}, now_us, int(view.tasks.ready[waiting].max()))
        return b""

    def _is_due(self, kind: int, now_us: int) -> bool:
        """Returns whether a task type's list of agents should be sent again, because it is older than RENEWAL_US or all of its
        agents are full.
        """
        agents, announced_us = self._announced.get(kind, ((), 0))
        a = self._view.fleet.agents
        return now_us >= announced_us + RENEWAL_US or all(a.leased[at, 0] >= a.total[at, 0] for at, _ in agents)

    def updates(self, now_us: int) -> bytes:
        """Returns urgent changes to the lists of agents that may receive tasks directly, or b"" if there are none.

        An agent that stops accepting tasks is removed from its lists. A list is withdrawn if other agents have become the best
        choice, so that the type's next task goes through the scheduler, which then sends a new list.
        """
        fleet = self._view.fleet
        placeable = fleet.agents.placeable
        seen = (fleet.class_count, int(fleet.agents.version[0]))
        if seen != self._seen or now_us >= self._review_at_us:
            self._unreviewed |= dict.fromkeys(self._announced)
            self._seen = seen
            self._review_at_us = now_us + RENEWAL_US
        changes_by_type: dict[int, _Agents] = {}
        for kind, (agents, _) in self._announced.items():
            if (kept := tuple(named for named in agents if placeable[named[0]])) != agents:
                changes_by_type[kind] = kept
        for kind in list(islice(self._unreviewed, TYPES_CHECKED_MAX)):
            del self._unreviewed[kind]
            if kind in self._announced and not self._is_best(kind, changes_by_type.get(kind, self._announced[kind][0])):
                changes_by_type[kind] = ()
        return self._announce(changes_by_type, now_us)

    @property
    def is_reviewing(self) -> bool:
        """Whether `updates` has more lists to check."""
        return bool(self._unreviewed)

    def _is_best(self, kind: int, agents: _Agents) -> bool:
        return set(agents) == set(self._equivalent_agents(kind))

    def _announce(self, changes_by_type: dict[int, _Agents], now_us: int, alike_until_us: int = 0) -> bytes:
        for kind, agents in changes_by_type.items():
            self._announced.pop(kind, None)
            if agents:
                self._announced[kind] = agents, now_us
        while len(self._announced) > TYPES_MAX:
            oldest = next(iter(self._announced))
            del self._announced[oldest]
            changes_by_type[oldest] = ()
        names = self._view.fleet.kind_names
        return (
            _encode([(names[kind], agents, alike_until_us) for kind, agents in changes_by_type.items()])
            if changes_by_type
            else b""
        )

    def _equivalent_agents(self, kind: int) -> _Agents:
        """Returns the best agents for a task type that differ only in load.

        The result is empty if the type's tasks have different requirements or need more than slots.
        """
        fleet = self._view.fleet
        classes = np.flatnonzero(fleet.class_kind[: fleet.class_count] == kind)
        if classes.size != 1 or fleet.classes.demand[classes[0], 1:].any():
            return ()
        match, success = self._terms(int(classes[0]))
        count = fleet.agent_count
        weights = self._view.weights
        score = weights[k.MATCH] * match + weights[k.SUCCESS] * success
        eligible = (match >= 0) & (fleet.agents.placeable[:count] != 0)
        if not eligible.any():
            return ()
        load = fleet.newest_load[:count]
        eligible &= (load <= BUSY) | (load < load[eligible].min() + LESS_BUSY)
        near = np.flatnonzero(eligible & (score >= score[eligible].max() - NEAR))
        used = fleet.agents.leased[near, 0] / np.maximum(fleet.agents.total[near, 0], 1)
        near = near[np.lexsort((fleet.agents.rank[near], used))][:AGENTS_MAX]
        return tuple(zip(near.tolist(), fleet.agents.epoch[near].tolist(), strict=True))

    def _terms(self, klass: int) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
        """Returns two components of each agent's score for tasks of a requirement class.

        The first is how well the agent matches the requirements, or −1 if it cannot run the tasks. The second is its estimated
        chance of success.
        """
        view = self._view
        fleet = self._view.fleet
        count = fleet.agent_count
        scores = np.zeros(count, np.int64)
        free = np.zeros(count, np.int64)
        terms = np.zeros((count, k.TERMS), np.int64)
        explain_kernels.weigh(
            fleet.classes, fleet.agents, fleet.match, view.queue.cell, view.weights, count, klass, scores, terms, free
        )
        return terms[:, k.MATCH], terms[:, k.SUCCESS]

    def _are_interchangeable(self, waiting: NDArray[np.int64]) -> bool:
        """Returns whether the waiting tasks differ only in how long they have waited."""
        t = self._view.tasks
        first = waiting[0]
        if (
            t.limit[first]
            or t.gang[first]
            or (t.state[waiting] != col.QUEUED).any()
            or (t.group[waiting] != t.group[first]).any()
        ):
            return False
        one_rank = t.unit[first] < 0 or (t.first[waiting] == t.first[first]).all()
        return bool(one_rank and (t.excluded[waiting] < 0).all() and not t.deadline[waiting].any())

    def _is_unplaceable(self, waiting: NDArray[np.int64]) -> bool:
        """Returns whether none of the waiting tasks could run on any agent, even an idle one."""
        view = self._view
        fleet = self._view.fleet
        # The check below ignores the agents that a task excludes, so it gives no reliable answer for a task that excludes any.
        if (view.tasks.excluded[waiting] >= 0).any():
            return False
        classes = _distinct(view.tasks.klass[waiting])
        if len(classes) > TYPES_CHECKED_MAX:
            return False
        total = fleet.agents.total[: fleet.agent_count]
        fits = [(total >= fleet.classes.demand[klass]).all(axis=1) & (self._terms(klass)[0] >= 0) for klass in classes]
        return not any(eligible.any() for eligible in fits)

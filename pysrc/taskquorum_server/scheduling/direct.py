"""Chooses, for each task type, the agents to which the state machine may assign tasks directly.

While no task is queued, the state machine assigns a task to one of these agents in the same command that makes the task ready,
without waiting for the scheduler (`rust/machine/src/tasks/direct.rs`). The scheduler lists ("announces") the
eligible agents with their scores and speeds, so that the state machine chooses as the scheduler would. It only does so for types
whose tasks all have the same requirements and need nothing but slots.

A list is only sent if no queued task can run on its agents, or if all queued tasks are interchangeable. In the second case, an
agent that finishes a task gets the next one in the same command.
"""

from itertools import islice
from typing import Final, NamedTuple

import msgspec
import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.feed import Batch, has_flags
from taskquorum_server.scheduling.kernels import explain_kernels
from taskquorum_server.scheduling.trials import Trials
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
LOAD_DRIFT: Final = 1000
"""A list is outdated once the load of a listed agent has changed by this many basis points."""

_encode: Final = msgspec.json.Encoder().encode


class _Ranked(NamedTuple):
    """An agent in a list. `DirectAgent` in `rust/codec` describes the fields."""

    agent: int
    agent_epoch: int
    score: int
    full_cost: int
    yields_to: int


_Agents = tuple[_Ranked, ...]


def _distinct(indexes: NDArray[np.int64]) -> list[int]:
    """Returns the distinct values in ascending order. It is much faster than `np.unique` for small indexes."""
    found: list[int] = np.bincount(indexes).nonzero()[0].tolist()
    return found


class DirectAssignment:
    """Tracks the lists of agents to which the state machine may assign tasks without the scheduler. Only the scheduler's thread
    uses it.
    """

    def __init__(self, view: View, trials: Trials, is_enabled: bool) -> None:
        self._is_enabled = is_enabled
        self._view = view
        self._trials = trials
        self._must_withdraw = False
        self._announced: dict[int, tuple[_Agents, int]] = {}
        """The list of agents that was last sent for each task type, and the time at which it was sent. The oldest entry comes
        first.
        """
        self._seen = (0, 0, 0, 0)
        """The state of the classes, agents, speeds and trials at the last review. A change starts another review."""
        self._unreviewed: dict[int, None] = {}
        self._review_at_us = 0
        self._next_check_us = 0

    def apply(self, batch: Batch) -> None:
        if batch.reset:
            self.clear()
        # A queued task has become more urgent without the state machine knowing, so the queue is no longer in order.
        self._must_withdraw |= has_flags(batch, col.BORROWS_PRIORITY)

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
        if not self._is_enabled or not kinds or len(kinds) > TYPES_CHECKED_MAX or now_us < self._next_check_us:
            return b""
        state = view.tasks.state[: int(view.queue.cell[col.USED])]
        self._next_check_us = now_us + state.size // ROWS_PER_US
        waiting = np.flatnonzero((state == col.QUEUED) | (state == col.STALLED) | (state == col.GATHERED))
        if waiting.size == 0 or self._is_unplaceable(waiting):
            return self._announce(
                {kind: agents for kind in kinds if (agents := self._ranked_agents(kind)) or kind in self._announced}, now_us
            )
        kind = int(view.fleet.class_kind[view.tasks.klass[waiting[0]]])
        if kind in kinds and self._are_interchangeable(waiting) and (agents := self._ranked_agents(kind)):
            return self._announce({kind: agents}, now_us, int(view.tasks.ready[waiting].max()))
        return b""

    def _is_due(self, kind: int, now_us: int) -> bool:
        """Returns whether a task type's list of agents should be sent again, because it is older than RENEWAL_US or all of its
        agents are full.
        """
        agents, announced_us = self._announced.get(kind, ((), 0))
        a = self._view.fleet.agents
        return now_us >= announced_us + RENEWAL_US or all(a.leased[one.agent, 0] >= a.total[one.agent, 0] for one in agents)

    def updates(self, now_us: int) -> bytes:
        """Returns urgent changes to the lists of agents that may receive tasks directly, or b"" if there are none.

        A list is withdrawn if one of its agents stops accepting tasks, or if the ranking has changed. The type's next task then
        goes through the scheduler, which sends a new list.
        """
        view = self._view
        placeable = view.fleet.agents.placeable
        seen = (view.fleet.class_count, int(view.fleet.agents.version[0]), view.speeds.version, len(self._trials.due))
        if seen != self._seen or now_us >= self._review_at_us:
            self._unreviewed |= dict.fromkeys(self._announced)
            self._seen = seen
            self._review_at_us = now_us + RENEWAL_US
        withdrawn: dict[int, _Agents] = {}
        for kind, (agents, _) in self._announced.items():
            if self._must_withdraw or not all(placeable[one.agent] for one in agents):
                withdrawn[kind] = ()
        self._must_withdraw = False
        for kind in list(islice(self._unreviewed, TYPES_CHECKED_MAX)):
            del self._unreviewed[kind]
            if kind in self._announced and not self._is_current(kind, self._announced[kind][0]):
                withdrawn[kind] = ()
        return self._announce(withdrawn, now_us)

    @property
    def is_reviewing(self) -> bool:
        """Whether `updates` has more lists to check."""
        return bool(self._unreviewed)

    def _is_current(self, kind: int, announced: _Agents) -> bool:
        current = self._ranked_agents(kind)
        drift = int(self._view.weights[k.LOAD]) * LOAD_DRIFT
        return len(current) == len(announced) and all(
            (one.agent, one.agent_epoch, one.yields_to) == (old.agent, old.agent_epoch, old.yields_to)
            and one.score - one.full_cost == old.score - old.full_cost
            and abs(one.full_cost - old.full_cost) <= drift
            for one, old in zip(current, announced, strict=True)
        )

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

    def _ranked_agents(self, kind: int) -> _Agents:
        """Returns the best agents for a task type, in the order of their ids.

        The result is empty if the type's tasks have different requirements or need more than slots, or if a trial is due.
        """
        view = self._view
        fleet = view.fleet
        a = fleet.agents
        classes = np.flatnonzero(fleet.class_kind[: fleet.class_count] == kind).tolist()
        if len(classes) != 1 or fleet.classes.demand[classes[0], 1:].any() or classes[0] in self._trials.due:
            return ()
        match, success = self._terms(classes[0])
        count = fleet.agent_count
        low, high = view.speeds.bounds(classes[0], count)
        suitability = view.weights[k.MATCH] * match + view.weights[k.SUCCESS] * success
        unloaded = k.SCALE - np.minimum(a.load[:count].max(axis=1), k.LOAD_MAX).astype(np.int64)
        full_cost = view.weights[k.LOAD] * (unloaded // k.QUANTUM * k.QUANTUM)
        free = 1 - a.leased[:count, 0] / np.maximum(a.total[:count, 0], 1)
        best = np.lexsort((a.rank[:count], -full_cost * free, high, -suitability))
        best = best[(match[best] >= 0) & (a.placeable[best] != 0)][:AGENTS_MAX]
        best = best[np.argsort(a.rank[best])]
        own = best[:, None]
        yields = (high[best] < low[own]) & (match[best] >= match[own]) & (success[best] >= success[own])
        fields = (best, a.epoch[best], (suitability + full_cost)[best], full_cost[best], yields @ (1 << np.arange(best.size)))
        return tuple(map(_Ranked._make, np.column_stack(fields).tolist()))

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

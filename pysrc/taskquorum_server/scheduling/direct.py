"""Direct assignment: agents, by task type, to which the log may assign tasks without a decision for each.

The log assigns a task to one of them in the same command that makes it ready, as long as none is queued
(`rust/machine/src/tasks/direct.rs`). So the policy names only agents between which it would choose by their load alone, and only
for types whose tasks have equal requirements, and need nothing but slots. What is queued while it names them must be unplaceable
on any of them; or all of it is interchangeable, and an agent that ends a task takes the next one in the same command.
"""

from typing import Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.kernels import explain_kernels
from taskquorum_server.scheduling.view import View

AGENTS_MAX: Final = 32
"""Of one type, as `machine::limits` has it."""
TYPES_MAX: Final = 256
"""The same for types; a further one replaces the one that was announced longest ago."""
TYPES_CHECKED_MAX: Final = 8
"""Task types that are checked after one decision, and queued classes beside them."""
RENEWAL_US: Final = 1_000_000
"""A type whose tasks still need decisions is announced again after so long: the log may not have received it."""
ROWS_PER_US: Final = 10
"""After a check of so many task rows there is none for a microsecond."""
NEAR: Final = k.SCALE * 500
"""What an agent may score less than the best, without its load: a third of what the load weighs."""
BUSY: Final = 9000
"""An agent that reports more load than this, in basis points, gets tasks by decisions alone."""

_encode: Final = msgspec.json.Encoder().encode
_Agents = tuple[tuple[int, int], ...]
"""Numbers and registrations, in the order in which tasks are assigned to them."""


class DirectAssignment:
    """The agents that were announced to the log. One owner: the policy."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._announced: dict[int, tuple[_Agents, int]] = {}
        """Per task type, by number: the agents, and when they were announced. Oldest first."""
        self._classes = 0
        """Number of classes when the types were last checked."""
        self._next_check_us = 0

    def clear(self) -> None:
        """The log may not have it: after a change of leaders, or when a proposal was refused."""
        self._announced.clear()
        self._next_check_us = 0

    def with_decision(self, rows: NDArray[np.int64], now_us: int) -> bytes:
        """The announcement to send with a decision on these task rows, as `policy_assign` takes it; b"" for none. It says that
        no queued task could go to these agents, or that all queued ones are interchangeable."""
        view = self._view
        kinds = np.unique(view.fleet.classes.kind[view.tasks.klass[rows]]).tolist()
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
        kind = int(view.fleet.classes.kind[view.tasks.klass[waiting[0]]])
        if kind in kinds and self._are_interchangeable(waiting) and (agents := self._equivalent_agents(kind)):
            return self._announce({kind: agents}, now_us, int(view.tasks.ready[waiting].max()))
        return b""

    def _is_due(self, kind: int, now_us: int) -> bool:
        """Whether a type that needed a decision is announced again: after RENEWAL_US, or when its agents are all full."""
        agents, announced_us = self._announced.get(kind, ((), 0))
        a = self._view.fleet.agents
        return now_us >= announced_us + RENEWAL_US or all(a.leased[at, 0] >= a.total[at, 0] for at, _ in agents)

    def updates(self, now_us: int) -> bytes:
        """The announcement to send without a decision: an announced agent has become suspected, or a type's tasks differ now;
        b"" for none."""
        fleet = self._view.fleet
        placeable, epoch = fleet.agents.placeable, fleet.agents.epoch
        changes_by_type: dict[int, _Agents] = {}
        for kind, (agents, _) in self._announced.items():
            # An agent that has registered again is recognised in the log by its epoch.
            kept = tuple(named for named in agents if placeable[named[0]] or epoch[named[0]] != named[1])
            if kept and self._classes != fleet.class_count and not self._equivalent_agents(kind):
                kept = ()
            if kept != agents:
                changes_by_type[kind] = kept
        self._classes = fleet.class_count
        return self._announce(changes_by_type, now_us)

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
        """The agents between which only their load decides for a task of the type; none when its tasks have different
        requirements, or need more than slots."""
        fleet = self._view.fleet
        classes = np.flatnonzero(fleet.classes.kind[: fleet.class_count] == kind)
        if classes.size != 1 or fleet.classes.demand[classes[0], 1:].any():
            return ()
        match, success = self._terms(int(classes[0]))
        count, weights = fleet.agent_count, self._view.weights
        score = weights[k.MATCH] * match + weights[k.SUCCESS] * success
        eligible = (match >= 0) & (fleet.agents.placeable[:count] != 0) & (fleet.newest_load[:count] <= BUSY)
        if not eligible.any():
            return ()
        near = np.flatnonzero(eligible & (score >= score[eligible].max() - NEAR))
        used = fleet.agents.leased[near, 0] / np.maximum(fleet.agents.total[near, 0], 1)
        near = near[np.lexsort((fleet.agents.rank[near], used))][:AGENTS_MAX]
        return tuple(zip(near.tolist(), fleet.agents.epoch[near].tolist(), strict=True))

    def _terms(self, klass: int) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
        """How every agent matches a class (−1: not at all), and its chance of success."""
        view, fleet = self._view, self._view.fleet
        count = fleet.agent_count
        scores, free, terms = np.zeros(count, np.int64), np.zeros(count, np.int64), np.zeros((count, k.TERMS), np.int64)
        explain_kernels.weigh(
            fleet.classes, fleet.agents, fleet.match, view.queue.cell, view.weights, count, klass, scores, terms, free
        )
        return terms[:, k.MATCH], terms[:, k.SUCCESS]

    def _are_interchangeable(self, waiting: NDArray[np.int64]) -> bool:
        """Whether it makes no difference which of these task rows is next but for the time that they have waited."""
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
        """Whether no agent could take any of these task rows if it were empty."""
        view, fleet = self._view, self._view.fleet
        # An agent that is excluded may be the only one that was in question.
        if (view.tasks.excluded[waiting] >= 0).any():
            return False
        classes = np.unique(view.tasks.klass[waiting]).tolist()
        if len(classes) > TYPES_CHECKED_MAX:
            return False
        total = fleet.agents.total[: fleet.agent_count]
        fits = [(total >= fleet.classes.demand[klass]).all(axis=1) & (self._terms(klass)[0] >= 0) for klass in classes]
        return not any(eligible.any() for eligible in fits)

"""Stores what the policy has learned about agents from task outcomes."""

from __future__ import annotations

from typing import Final

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import F64, I8, I16, I64, U16, U64
from taskquorum_server.scheduling.fleet import Fleet
from taskquorum_server.scheduling.kernels import feedback_kernels as kernels
from taskquorum_server.scheduling.reliability import Reliability
from taskquorum_server.scheduling.speeds import Speeds

FIXED_PREFIX: Final = "fixed."
"""A capability whose name starts with this keeps its declared level. It can stand for something that results do not change."""


class Feedback:
    """Outcome statistics by agent and class. The view owns this object."""

    def __init__(self) -> None:
        self.pairs: F64 = np.zeros((k.PAIRS, kernels.PAIR_CELLS))
        self.keys: I64 = np.full(k.PAIRS, -1, np.int64)
        self._room: I64 = np.array([k.PAIRS * 3 // 4], np.int64)
        self._reliability = Reliability()
        self._folded_us = 0
        self._has_news = False
        self._resets: dict[int, int] = {}

    def observe(self, fleet: Fleet, klass: I64, agent: I64, success: I8, quality: I16, flags: U16, ids: U64, now_us: int) -> None:
        """Adds attempts that succeeded or failed, one per array element. Scores are updated at most once per LEARNED_EVERY_US."""
        kernels.observe(fleet.classes, fleet.agents, self.pairs, self.keys, self._room, klass, agent, success, quality)
        self._reliability.observe(ids, fleet.class_kind[klass], fleet.classes.tenant[klass], agent, success, flags, now_us)
        self._has_news = True
        self.fold_if_due(fleet, now_us)

    def fold_if_due(self, fleet: Fleet, now_us: int) -> None:
        if self._has_news and now_us - self._folded_us >= k.LEARNED_EVERY_US:
            self._has_news = False
            self._folded_us = now_us
            self.fold(fleet)

    def apply_failures(self, fleet: Fleet, now_us: int) -> bool:
        """Brings the success rates and pauses that the kernels use up to date. Returns whether they have changed."""
        records = self._reliability.table(now_us)
        if records is None or np.array_equal(records, fleet.match.records):
            return False
        fleet.match = fleet.match._replace(records=records)
        fleet.agents.version[0] += 1
        return True

    def fold(self, fleet: Fleet) -> None:
        """Recomputes the agents' capability levels from task outcomes, and invalidates the `Match` cache if any level changed."""
        for name, at in fleet.names.capabilities.at.items():
            if name.startswith(FIXED_PREFIX):
                fleet.agents.outcomes[:, at] = 0
        if kernels.fold(fleet.agents, fleet.agent_count):
            fleet.agents.version[0] += 1

    def apply_resets(self, fleet: Fleet, speeds: Speeds) -> None:
        """Deletes the statistics of agents that have been reset since the last call."""
        for row in range(fleet.agent_count):
            agent = fleet.agent_spec(row)
            if agent is not None and agent.reset != self._resets.get(row, agent.reset):
                kernels.forget(fleet.agents, self.pairs, self.keys, row)
                self._reliability.forget(row)
                speeds.forget(row)
            if agent is not None:
                self._resets[row] = agent.reset
        self.fold(fleet)

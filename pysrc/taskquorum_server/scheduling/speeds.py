"""Learns how fast each agent is for each class of tasks, and finds the agents that are clearly faster than others.

Each agent's mean pace gets a confidence interval, from the variance of the class's durations on all agents. One agent is clearly
faster than another if their intervals do not overlap. Equal agents therefore do not get ranked by chance, and an agent that has
not been measured is neither preferred nor avoided.
"""

import math
from typing import Final

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.array_growth import grown
from taskquorum_server.scheduling.columns import F64, I64
from taskquorum_server.scheduling.fleet import Fleet
from taskquorum_server.scheduling.kernels import speed_kernels
from taskquorum_server.scheduling.kernels.speed_kernels import Ranking, Samples

SAMPLES_MIN: Final = 2
"""Number of successful tasks from which an agent counts as measured."""
CLEARLY: Final = 1.15
"""Durations must differ by at least this factor, however many tasks have been measured."""
CAUTION: Final = 0.5
"""The fastest of n equal agents leads by about √(2 ln n) standard errors. A clear lead is larger by this many."""
REVIEW_US: Final = 100_000
REVIEW_PAIR_US: Final = 50
"""The ranking is renewed at most every REVIEW_US, plus REVIEW_PAIR_US for each measured pair of a class and an agent."""
_AGENT_BITS: Final = 0xFFFFFFFF


class Speeds:
    """The view owns this object."""

    def __init__(self) -> None:
        self.samples = Samples(
            keys=np.full(k.PAIRS, -1, np.int64), pace=np.zeros(k.PAIRS), weight=np.zeros(k.PAIRS),
            seen_at=np.zeros(k.PAIRS, np.int64), trials=np.zeros(k.PAIRS, np.int64), room=np.array([k.PAIRS * 3 // 4], np.int64),
            finished=np.zeros(16, np.int64), variance=np.zeros(16), deviations=np.zeros(16),
        )  # fmt: skip
        self.ranking = Ranking(np.zeros(0, np.int64), np.zeros(0, np.int64), np.zeros(0), np.zeros(0))
        self.version = 0
        """Increases with every review."""
        self._rows = np.zeros(0, np.int64)
        """The rows of `samples` that were in use at the last review, sorted by class and agent."""
        self._keys = np.zeros(0, np.int64)
        self._room = int(self.samples.room[0])
        self._is_outdated = False
        self._review_at_us = 0

    def add(self, klass: I64, agent: I64, run_us: I64, classes: int) -> None:
        """Adds successful tasks. `classes` is the number of classes."""
        p = self.samples
        if classes > p.finished.size:
            rows = (classes,)
            self.samples = p._replace(
                finished=grown(p.finished, rows, 0), variance=grown(p.variance, rows, 0), deviations=grown(p.deviations, rows, 0)
            )
        speed_kernels.add_samples(self.samples, klass, agent, run_us)
        self._is_outdated = True

    def forget(self, agent: int) -> None:
        p = self.samples
        rows = (p.keys >= 0) & (p.keys & _AGENT_BITS == agent)
        p.pace[rows] = p.weight[rows] = p.trials[rows] = 0
        self._is_outdated = True

    def of_class(self, klass: int) -> tuple[I64, I64]:
        """Returns the agents that have a row in `samples` for a class, and those rows."""
        self._index_rows()
        first, end = np.searchsorted(self._keys, (klass << 32, (klass + 1) << 32))
        return self._keys[first:end] & _AGENT_BITS, self._rows[first:end]

    def duration_us(self, klass: int, agent: int) -> float | None:
        """Returns an agent's usual duration for a class, or None if it has finished no such task."""
        agents, rows = self.of_class(klass)
        own = rows[(agents == agent) & (self.samples.weight[rows] > 0)]
        return max(math.exp(self.samples.pace[own[0]]) - k.PACE_FLOOR_US, 1.0) if own.size else None

    def relative(self, klass: int, agent_count: int) -> F64:
        """Returns each agent's speed for a class, relative to the mean. An agent with few samples is assumed to be near 1."""
        agents, rows = self.of_class(klass)
        count = self.samples.weight[rows]
        speeds = np.ones(agent_count)
        if count.any():
            lead = np.average(self.samples.pace[rows], weights=count) - self.samples.pace[rows]
            speeds[agents] = np.exp(lead * count / (count + SAMPLES_MIN))
        return speeds

    def bounds(self, klass: int, agent_count: int) -> tuple[F64, F64]:
        """Returns the lower and upper bound of each agent's pace. They are infinite for an agent that is not ranked."""
        r = self.ranking
        first, end = np.searchsorted(r.klass, (klass, klass + 1))
        low = np.full(agent_count, -np.inf)
        high = np.full(agent_count, np.inf)
        low[r.agent[first:end]] = r.low[first:end]
        high[r.agent[first:end]] = r.high[first:end]
        return low, high

    def review(self, fleet: Fleet, now_us: int) -> None:
        """Renews the ranking if there are new samples and a review is due."""
        if not self._is_outdated or now_us < self._review_at_us:
            return
        self._index_rows()
        self._is_outdated = False
        self._review_at_us = now_us + REVIEW_US + REVIEW_PAIR_US * self._rows.size
        self.version += 1
        is_live = np.zeros(fleet.agent_count, np.bool_)
        is_live[fleet.live_agents()] = True
        self.ranking = _rank(
            self.samples, self._rows[(self.samples.weight[self._rows] >= SAMPLES_MIN) & is_live[self._keys & _AGENT_BITS]]
        )

    def _index_rows(self) -> None:
        p = self.samples
        if p.room[0] != self._room:
            self._room = int(p.room[0])
            rows = np.flatnonzero(p.keys >= 0)
            self._rows = rows[np.argsort(p.keys[rows])]
            self._keys = p.keys[self._rows]


def _rank(p: Samples, rows: I64) -> Ranking:
    """Returns the ranking for the given rows, which are sorted by class."""
    klass = p.keys[rows] >> 32
    starts = np.flatnonzero(np.diff(klass, prepend=-1))
    sizes = np.diff(starts, append=klass.size)
    deviations = p.deviations[klass]
    variance = (p.variance[klass] * deviations + k.SPREAD_START**2 * k.SPREAD_WEIGHT) / (deviations + k.SPREAD_WEIGHT)
    errors = np.repeat(np.sqrt(2 * np.log(sizes)) + CAUTION, sizes)
    margin = np.maximum(errors * np.sqrt(variance / (2 * p.weight[rows])), math.log(CLEARLY) / 2)
    low = p.pace[rows] - margin
    high = p.pace[rows] + margin
    is_ranked = np.repeat(np.minimum.reduceat(high, starts) < np.maximum.reduceat(low, starts), sizes)
    return Ranking(klass[is_ranked], p.keys[rows[is_ranked]] & _AGENT_BITS, low[is_ranked], high[is_ranked])

"""Detects agents that have probably failed, based on each agent's own heartbeat intervals.

This is the φ accrual failure detector (Hayashibara, Défago, Yared and Katayama, SRDS 2004, section 4). φ is −log10 of the
probability that a heartbeat arrives this late, assuming normally distributed intervals. An agent with φ ≥ 8 is *suspected*. It
gets no new tasks, and keeps its current tasks until its lease expires.
"""

from __future__ import annotations

from statistics import NormalDist
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling.array_growth import grown

PHI: Final = 8
LATE: Final = NormalDist().inv_cdf(1 - 10.0**-PHI) * 1.2533
"""How late a heartbeat must be for its agent to be suspected, measured in mean absolute deviations above the mean interval. The
factor 1.2533 converts standard deviations to that unit.
"""
LEAST: Final = 0.25
"""Minimum deviation, as a fraction of the mean interval. Otherwise, perfectly regular heartbeats would tolerate no delay."""

_NEVER: Final = -1


class FailureDetector:
    """Tracks the heartbeat intervals of all agents, by agent index. Times are µs of cluster time."""

    def __init__(self, agents: int) -> None:
        self.last_heartbeat: NDArray[np.int64] = np.full(agents, _NEVER, np.int64)
        """Time of each agent's last heartbeat, or −1 if it has sent none since it registered."""
        self._mean = np.zeros(agents)
        self._deviation = np.zeros(agents)
        self._expected_us = 0

    def resize(self, agents: int) -> None:
        """Grows the arrays to hold `agents` agents."""
        self.last_heartbeat = grown(self.last_heartbeat, (agents,), _NEVER)
        self._mean = grown(self._mean, (agents,), 0)
        self._deviation = grown(self._deviation, (agents,), 0)

    def reset(self, agent: int) -> None:
        """Clears the heartbeat history of an agent that has just registered. It is not suspected of failure until after its first
        heartbeat.
        """
        self.last_heartbeat[agent] = _NEVER
        self._mean[agent] = self._deviation[agent] = 0

    def record_heartbeats(self, agent: NDArray[Any], at: NDArray[Any], expected_us: int) -> None:
        """Records heartbeats, which are in time order and may include several from one agent.

        `expected_us` is the configured heartbeat interval. If it is 0, no agent is ever suspected.
        """
        self._expected_us = expected_us
        agents_seen, newest_at, count = np.unique(agent[::-1], return_index=True, return_counts=True)
        at = at[::-1][newest_at]
        known = self.last_heartbeat[agents_seen] >= 0
        interval_us = np.where(known, (at - self.last_heartbeat[agents_seen]) / count, expected_us)
        self._mean[agents_seen] = np.where(self._mean[agents_seen] > 0, self._mean[agents_seen], interval_us)
        # The smoothing factors 1/4 and 1/8 are those that RFC 6298 uses for round-trip times.
        self._deviation[agents_seen] += (np.abs(interval_us - self._mean[agents_seen]) - self._deviation[agents_seen]) / 4
        self._mean[agents_seen] += (interval_us - self._mean[agents_seen]) / 8
        self.last_heartbeat[agents_seen] = at

    def suspected(self, now_us: int) -> NDArray[np.bool_]:
        """Returns whether each agent's heartbeat is so late that the agent has probably failed (φ ≥ 8)."""
        return self.trusted_until() < now_us

    def trusted_until(self) -> NDArray[np.float64]:
        """Returns the time after which each agent is suspected unless it sends a heartbeat. That time may be infinite."""
        mean = np.maximum(self._mean, self._expected_us)
        late = self.last_heartbeat + mean + LATE * np.maximum(self._deviation, LEAST * mean)
        return np.where((self.last_heartbeat >= 0) & (self._expected_us > 0), late, np.inf)

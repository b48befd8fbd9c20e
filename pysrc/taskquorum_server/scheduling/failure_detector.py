"""Which agents are suspected, by the intervals of their own heartbeats.

The φ accrual failure detector (Hayashibara, Défago, Yared and Katayama, SRDS 2004, section 4): φ = −log10 of the chance that a
heartbeat comes as late as this one, with intervals taken as normally distributed. φ ≥ 8 is then a time after the last heartbeat,
different for each agent. A suspected agent gets no new work; what it holds ends with its lease.
"""

from __future__ import annotations

from statistics import NormalDist
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling.array_growth import grown

PHI: Final = 8
LATE: Final = NormalDist().inv_cdf(1 - 10.0**-PHI) * 1.2533
"""Mean absolute deviations above the mean at which φ is reached; a normal one's standard deviation is 1.2533 of them."""
LEAST: Final = 0.25
"""Least deviation assumed, as a share of an agent's mean: perfectly regular heartbeats would allow no delay at all."""

_NEVER: Final = -1


class FailureDetector:
    """Rhythms of all agents, by their numbers. Times are cluster time in µs."""

    def __init__(self, agents: int) -> None:
        self.last_heartbeat: NDArray[np.int64] = np.full(agents, _NEVER, np.int64)
        """Time of each agent's last heartbeat, −1 for none since it registered."""
        self._mean = np.zeros(agents)
        self._deviation = np.zeros(agents)
        self._expected_us = 0

    def resize(self, agents: int) -> None:
        """Makes every agent below `agents` known."""
        self.last_heartbeat = grown(self.last_heartbeat, (agents,), _NEVER)
        self._mean, self._deviation = grown(self._mean, (agents,), 0), grown(self._deviation, (agents,), 0)

    def reset(self, agent: int) -> None:
        """The agent has registered: it can be suspected from its first heartbeat on."""
        self.last_heartbeat[agent] = _NEVER
        self._mean[agent] = self._deviation[agent] = 0

    def record_heartbeats(self, agent: NDArray[Any], at: NDArray[Any], expected_us: int) -> None:
        """Heartbeats in order, several of one agent among them. Agents send one every `expected_us`; with 0 none is suspected."""
        self._expected_us = expected_us
        agents_seen, newest_at, count = np.unique(agent[::-1], return_index=True, return_counts=True)
        at = at[::-1][newest_at]
        known = self.last_heartbeat[agents_seen] >= 0
        interval_us = np.where(known, (at - self.last_heartbeat[agents_seen]) / count, expected_us)
        self._mean[agents_seen] = np.where(self._mean[agents_seen] > 0, self._mean[agents_seen], interval_us)
        # The gains of RFC 6298 for a round trip's mean and deviation.
        self._deviation[agents_seen] += (np.abs(interval_us - self._mean[agents_seen]) - self._deviation[agents_seen]) / 4
        self._mean[agents_seen] += (interval_us - self._mean[agents_seen]) / 8
        self.last_heartbeat[agents_seen] = at

    def suspected(self, now_us: int) -> NDArray[np.bool_]:
        """Per agent whether φ ≥ 8."""
        mean = np.maximum(self._mean, self._expected_us)
        late = self.last_heartbeat + mean + LATE * np.maximum(self._deviation, LEAST * mean)
        suspected: NDArray[np.bool_] = (self.last_heartbeat >= 0) & (late < now_us) & (self._expected_us > 0)
        return suspected

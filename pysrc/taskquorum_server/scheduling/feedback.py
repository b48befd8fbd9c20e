"""What was learned of agents from their outcomes: kept here, read by `GET /agents/{id}`."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import F64, I64
from taskquorum_server.scheduling.fleet import Fleet
from taskquorum_server.scheduling.kernels import feedback_kernels as kernels

if TYPE_CHECKING:
    from taskquorum_server.scheduling.policy import Policy

_SHOWN_MAX = 100
"""Classes shown of an agent, those with the most outcomes first."""


class Feedback:
    """Outcomes by agent and class. One owner: the view."""

    def __init__(self) -> None:
        self.pairs: F64 = np.zeros((k.PAIRS, kernels.PAIR_CELLS))
        self.keys: I64 = np.full(k.PAIRS, -1, np.int64)
        self._room: I64 = np.array([k.PAIRS * 3 // 4], np.int64)
        self._folded_us = 0
        self._resets: dict[int, int] = {}

    def observe(
        self, fleet: Fleet, klass: I64, agent: I64, success: NDArray[np.uint8], quality: NDArray[np.int16], run_us: I64,
        expected: I64, now_us: int,
    ) -> None:  # fmt: skip
        """Adds attempts that ended, one a row. The scores follow at most once in LEARNED_EVERY_US."""
        kernels.observe(
            fleet.classes, fleet.agents, self.pairs, self.keys, self._room, klass, agent, success, quality, run_us, expected
        )
        if now_us - self._folded_us >= k.LEARNED_EVERY_US:
            self._folded_us = now_us
            self.fold(fleet)

    def fold(self, fleet: Fleet) -> None:
        """Brings the levels that are in use up to date."""
        if kernels.fold(fleet.agents, fleet.agent_count):
            fleet.agents.version[0] += 1

    def apply_resets(self, fleet: Fleet) -> None:
        """Agents were updated: drops what was learned of those that were reset since."""
        for row in range(fleet.agent_count):
            agent = fleet.agent_spec(row)
            if agent is not None and agent.reset != self._resets.get(row, agent.reset):
                kernels.forget(fleet.agents, self.pairs, self.keys, row)
            if agent is not None:
                self._resets[row] = agent.reset
        self.fold(fleet)


def learned(agent_id: str) -> Callable[[Policy, int], dict[str, Any] | None]:
    """A query for the policy: what it has learned of an agent; None for an unknown one. Levels are 0..1."""

    def answer(policy: Policy, now_us: int) -> dict[str, Any] | None:
        view = policy.view
        fleet = view.fleet
        row = fleet.agent_at(agent_id)
        agent = None if row is None else fleet.agent_spec(row)
        if row is None or agent is None:
            return None
        a = fleet.agents
        levels = {name: level / k.SCALE for name, level in agent.capabilities}
        for name in levels:
            if (at := fleet.dimension_of(name)) is not None:
                levels[name] = int(a.learned[row, at]) / k.SCALE
        good, bad = int(a.succeeded[row]), int(a.failed[row])
        return {
            "capabilities": levels,
            "success": round((1 + good) / (2 + good + bad), 4),
            "outcomes": good + bad,
            "load": dict(zip(("cpu", "memory", "network"), (a.load[row] / k.SCALE).round(4).tolist(), strict=True)),
            "suspected": bool(fleet.failure_detector.suspected(now_us)[row]),
            "classes": _classes(policy, row),
        }

    return answer


def _classes(policy: Policy, agent: int) -> list[dict[str, Any]]:
    """How the agent does with each class it has worked on, the most frequent first."""
    view = policy.view
    classes, rows = kernels.of_agent(view.feedback.keys, agent)
    found = []
    for klass, pair in zip(classes.tolist(), view.feedback.pairs[rows].tolist(), strict=True):
        good, bad, pace = pair
        if good + bad == 0:
            continue
        slower = math.exp(pace * good / (good + k.PACE_WEIGHT))
        p50, p90, _, _ = view.predictor.forecast(klass, int(view.fleet.classes.kind[klass]))
        spec = view.fleet.class_spec(klass)
        found.append({
            "task_type": spec.task_type,
            "capabilities": {name: least / k.SCALE for name, least, _ in spec.capabilities},
            "success": round((1 + good) / (2 + good + bad), 4),
            "outcomes": int(good + bad),
            "p50_ms": None if p50 is None else round(p50 * slower, 1),
            "p90_ms": None if p90 is None else round(p90 * slower, 1),
        })  # fmt: skip
    return sorted(found, key=lambda one: -one["outcomes"])[:_SHOWN_MAX]

"""Reports what the policy has learned about an agent, for `GET /agents/{id}`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.kernels import feedback_kernels as kernels
from taskquorum_server.scheduling.policy import Policy

_SHOWN_MAX = 100
"""Maximum number of requirement classes for which an agent's statistics are reported. The classes with the most finished attempts
come first.
"""


def learned(agent_id: str) -> Callable[[Policy, int], dict[str, Any] | None]:
    """Returns a query, to be run on the scheduler's thread, for the statistics learned about an agent.

    The query returns None for an unknown agent. Capability levels range from 0 to 1.
    """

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
            if (at := fleet.names.capabilities.at.get(name)) is not None:
                levels[name] = int(a.learned[row, at]) / k.SCALE
        good = int(a.succeeded[row])
        bad = int(a.failed[row])
        return {
            "capabilities": levels,
            "success": round((1 + good) / (2 + good + bad), 4),
            "outcomes": good + bad,
            "load": dict(zip(("cpu", "memory", "network"), (a.load[row] / k.SCALE).round(4).tolist(), strict=True)),
            "suspected": bool(fleet.failure_detector.suspected(now_us)[row]),
            "classes": _classes(policy, row),
            "paused_task_types": sorted(
                {fleet.kind_names[kind] for kind, at, _, tenant in fleet.match.records.tolist() if at == row and tenant}
            ),
        }

    return answer


def _classes(policy: Policy, agent: int) -> list[dict[str, Any]]:
    """Returns an agent's success rate and durations for each class that it has run, most frequent first."""
    view = policy.view
    classes, rows = kernels.of_agent(view.feedback.keys, agent)
    found = []
    for klass, pair in zip(classes.tolist(), view.feedback.pairs[rows].tolist(), strict=True):
        good, bad = pair
        if good + bad == 0:
            continue
        p50, p90, _, _ = view.predictor.forecast(klass, int(view.fleet.class_kind[klass]))
        own_us = view.speeds.duration_us(klass, agent)
        slower = own_us / 1000 / p50 if own_us and p50 else 1.0
        spec = view.fleet.class_spec(klass)
        found.append({
            "task_type": spec.task_type,
            "capabilities": {name: least / k.SCALE for name, least, _ in spec.capabilities},
            "success": round((1 + good) / (2 + good + bad), 4),
            "outcomes": int(good + bad),
            "p50_ms": None if p50 is None or not good else round(p50 * slower, 1),
            "p90_ms": None if p90 is None or not good else round(p90 * slower, 1),
        })  # fmt: skip
    return sorted(found, key=lambda one: -one["outcomes"])[:_SHOWN_MAX]

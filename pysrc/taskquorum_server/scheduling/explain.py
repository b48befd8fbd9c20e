"""Why a task is where it is: which constraints each agent fails, what would make the task run, and when about.

What always holds: an agent fails no constraint exactly when the kernels could place the task on it now, and scores and order are
computed by the kernels (`explain_kernels`); the code here only names them. Levels are 0..1 as in the API.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from taskquorum.common.protocol import SCORE_TERMS
from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.feed import AgentUpdate
from taskquorum_server.scheduling.fleet import Fleet
from taskquorum_server.scheduling.kernels import (
    explain_kernels,
    group_kernels,
    limit_kernels,
    queue_kernels,
)
from taskquorum_server.scheduling.policy import Policy
from taskquorum_server.scheduling.view import View

LANES: Final = ("critical", "interactive", "batch", "best-effort")
_STATES: Final = {col.QUEUED: "queued", col.STALLED: "queued", col.GATHERED: "queued", col.PENDING: "proposed", col.HELD: "held"}


class Test(NamedTuple):
    """One constraint of a class, and how every agent stands to it."""

    constraint: str
    name: str | None
    needs: Any
    has: Callable[[int], Any]
    """What an agent, by row, has of it."""
    met: NDArray[np.bool_]

    def to_json(self, agent: int | None = None) -> dict[str, Any]:
        """As JSON, with what an agent has."""
        shown = {"constraint": self.constraint, "name": self.name, "needs": self.needs}
        return shown if agent is None else {**shown, "has": self.has(agent)}


def tests_of(view: View, klass: int, excluded: frozenset[int] = frozenset()) -> list[Test]:
    """The constraints of a class in the order in which they are shown: permanent ones first, those that end by themselves
    last."""
    fleet = view.fleet
    a, m = fleet.agents, fleet.agent_count
    spec = fleet.class_spec(klass)
    takes = _bit(a.kinds, int(fleet.classes.kind[klass]))[:m]
    tests = [
        Test("status", None, "up", _declared(fleet, _status), a.placeable[:m] != 0),
        Test("task_type", None, spec.task_type, _declared(fleet, lambda agent: list(agent.task_types)), takes),
    ]
    for label, value in spec.labels:
        has = _declared(fleet, partial(_label, label))
        tests.append(Test("label", label, value, has, _bit(a.labels, fleet.label_at((label, value)))[:m]))
    if spec.tenant:
        works_for = _bit(a.labels, fleet.tenant_at(spec.tenant))[:m]
        tests.append(Test("tenant", None, spec.tenant, _declared(fleet, lambda agent: None), works_for))
    for name, least, _ in spec.capabilities:
        level = a.capability[:m, fleet.dimension_at(name)]
        tests.append(
            Test("capability", name, least / k.SCALE, _cell(np.maximum(level, 0) / k.SCALE), np.maximum(level, 0) >= least)
        )
    demands = [(name, amount, fleet.resource_at(name)) for name, amount in spec.resources if amount > 0]
    for name, amount, at in demands:
        tests.append(Test("resource", name, amount, _cell(a.total[:m, at]), a.total[:m, at] >= amount))
    if excluded:
        tests.append(Test("excluded", None, None, _declared(fleet, lambda agent: None), ~np.isin(np.arange(m), list(excluded))))
    for name, amount, at in demands:
        free = _free(a, at)[:m]
        tests.append(Test("busy", name, amount, _cell(np.maximum(free, 0)), free >= amount))
    return tests


def _bit(words: col.U64, bit: int) -> NDArray[np.bool_]:
    """One bit of each agent's set."""
    is_set: NDArray[np.bool_] = (words[:, bit // 64] >> np.uint64(bit % 64)) & np.uint64(1) != 0
    return is_set


def _cell(column: NDArray[Any]) -> Callable[[int], Any]:
    return lambda row: column[row].item()


def _declared(fleet: Fleet, of: Callable[[AgentUpdate], Any]) -> Callable[[int], Any]:
    """Something that an agent declared; None for one that has only a number."""

    def has(row: int) -> Any:
        agent = fleet.agent_spec(row)
        return None if agent is None else of(agent)

    return has


def _status(agent: AgentUpdate) -> str:
    if agent.status != "up":
        return str(agent.status)
    if not agent.placeable:
        return "its node drains"
    return "it has lost too many leases, and rests" if agent.cordoned_until_us else "suspected: its beats are late"


def _label(label: str, agent: AgentUpdate) -> str | None:
    return dict(agent.labels).get(label)


def _free(a: col.Agents, resource: int) -> NDArray[np.int64]:
    """What every agent has free of a resource: see `kernels.fit`."""
    whole = a.total[:, resource]
    free = whole - a.leased[:, resource]
    measured = int(a.measured[resource])
    if measured < 0:
        return free
    used = a.load[:, measured].astype(np.int64) - k.LOAD_FORGIVEN
    return np.where(used > 0, np.minimum(free, whole * (k.SCALE - np.minimum(used, k.SCALE)) // k.SCALE), free)


def named_terms(terms: Any) -> dict[str, float]:
    """Score terms 0..1 by name."""
    return {name: int(value) / k.SCALE for name, value in zip(SCORE_TERMS, terms, strict=False)}


def explain(
    task_id: bytes, task_type: str, requirements: Mapping[str, Any], shown: int, tenant: str = ""
) -> Callable[[Policy, int], dict[str, Any]]:
    """A query for the policy: all it knows of a task that has not ended, with at most `shown` agents. `requirements` as in a
    submit command. Times are milliseconds from now."""

    def answer(policy: Policy, now_us: int) -> dict[str, Any]:
        view = policy.view
        hi, lo = np.frombuffer(task_id, np.uint64)
        row = int(queue_kernels.find(view.tasks, view.queue.table, hi, lo))
        klass = int(view.tasks.klass[row]) if row >= 0 else view.fleet.class_of(task_type, requirements, tenant)
        found: dict[str, Any] = {"state": _STATES[int(view.tasks.state[row])] if row >= 0 else None}
        if klass is None:
            return found
        size = round(float(np.exp(view.tasks.size[row]))) if row >= 0 else 0
        forecast = view.predictor.forecast(klass, int(view.fleet.classes.kind[klass]), size if size > 1 else 0)
        found["predicted"] = dict(zip(("p50_ms", "p90_ms", "samples", "level"), forecast, strict=True))
        if row >= 0 and found["state"] == "held":
            found["ends_in_ms"] = max(0, int(view.tasks.ends[row]) - now_us) / 1000
            return found
        excluded = _excluded(view, row) if row >= 0 else frozenset()
        found |= _agents(view, klass, excluded, shown)
        if found["state"] == "queued":
            found["held_back"] = _held_back(view, row, now_us)
            found |= _queue(policy, row, klass, now_us, found["agents"]["feasible"] > 0)
        return found

    return answer


def _held_back(view: View, row: int, now_us: int) -> list[dict[str, Any]]:
    """What keeps a queued task from starting whatever the agents: the keys it shares with others, and its gang."""
    t, limits, gangs = view.tasks, view.shares.limits, view.queue.gangs
    reasons = []
    limit, gang = int(t.limit[row]), int(t.gang[row])
    if limit:
        running = int(limits.running[limits.key[limit]])
        opens_us = limit_kernels.opens_at(limits, limit, now_us)
        if opens_us < 0:
            most = int(limits.most[limit])
            reasons.append({"constraint": "concurrency", "needs": most, "has": running, "detail": f"{running} run with its key"})
        elif opens_us > now_us:
            wait = f"its rate lets it start in {(opens_us - now_us) / 1e6:.1f} s"
            reasons.append({"constraint": "rate", "detail": wait})
    size, ready = int(gangs.size[gang]), int(gangs.waiting[gang])
    if gang and ready < size:
        reasons.append({"constraint": "gang", "needs": size, "has": ready, "detail": f"{ready} of {size} of its gang are ready"})
    return reasons


def _excluded(view: View, row: int) -> frozenset[int]:
    start = int(view.tasks.excluded[row])
    if start < 0:
        return frozenset()
    pool = view.queue.pool[start:]
    return frozenset(pool[: int(np.argmax(pool < 0))].tolist())


def _agents(view: View, klass: int, excluded: frozenset[int], shown: int) -> dict[str, Any]:
    """The result of every agent: how many could take the task, how many fail on which constraint, and the first `shown` of
    them."""
    fleet = view.fleet
    m = fleet.agent_count
    listed = np.array([spec is not None and spec.status != "left" for spec in map(fleet.agent_spec, range(m))], np.bool_)
    tests = tests_of(view, klass, excluded)
    failed = np.array([~test.met for test in tests]).reshape(len(tests), m)
    scores, free = np.zeros(m, np.int64), np.zeros(m, np.int64)
    terms = np.zeros((m, k.TERMS), np.int64)
    explain_kernels.weigh(fleet.classes, fleet.agents, fleet.match, view.queue.cell, view.weights, m, klass, scores, terms, free)
    # What is free in all may lie on several devices.
    split_devices = (scores < 0) & ~failed.any(axis=0)
    if split_devices.any():
        tests.append(Test("devices", None, None, _declared(fleet, lambda agent: None), ~split_devices))
        failed = np.vstack((failed, split_devices))
    first = np.where(failed.any(axis=0), failed.argmax(axis=0), -1)
    # Best first; of those that cannot take it, those with the fewest unmet constraints.
    order = np.lexsort((fleet.agents.rank[:m], free, -scores, failed.sum(axis=0)))
    order = order[listed[order]]
    blocked = []
    for at, test in enumerate(tests):
        count = int((listed & (first == at)).sum())
        if count:
            blocked.append({**test.to_json(), "agents": count})
    candidates = []
    for agent in order[:shown].tolist():
        lacks = [test.to_json(agent) for test in tests if not test.met[agent]]
        spec = fleet.agent_spec(agent)
        candidate: dict[str, Any] = {"agent_id": None if spec is None else spec.agent_id, "feasible": not lacks, "lacks": lacks}
        if not lacks:
            candidate |= {"score": round(int(scores[agent]) / k.SCALE**2, 4), "terms": named_terms(terms[agent])}
        candidates.append(candidate)
    feasible = int((listed & (first < 0)).sum())
    return {"agents": {"known": int(listed.sum()), "feasible": feasible, "blocked": blocked}, "candidates": candidates}


def _queue(policy: Policy, row: int, klass: int, now_us: int, feasible: bool) -> dict[str, Any]:
    """Its place among the tasks that wait, and when it is predicted to start."""
    view = policy.view
    t, fleet = view.tasks, view.fleet
    queue: dict[str, Any] = {"lane": LANES[group_kernels.lane_of(int(t.priority[row]))], "waiting": view.queued}
    ahead = others = 0
    if t.state[row] == col.QUEUED:
        values = np.zeros(view.groups.root.size)
        ahead, others = explain_kernels.place_of(
            t, view.queue, view.groups, view.shares, view.units, row, now_us, policy.order, values
        )
        queue |= {"place": ahead + 1, "others": others}
    # Computed also when it is not needed, so that the warm-up compiles it.
    room_us = explain_kernels.room_from(
        t, fleet.classes, fleet.agents, view.shares, fleet.match, view.queue.cell, fleet.agent_count, klass, now_us, False
    )
    at = now_us if feasible else room_us
    if at < 0:
        return {"queue": queue, "starts_in_ms": None}
    # Tasks of other tenants are served in between; each takes a mean duration on one of all slots.
    turns = ahead + min(ahead, others)
    mean_us = float(view.shares.mean[col.MEAN_RUN_US]) or float(k.DURATION_US)
    waits_us = at - now_us + turns * mean_us / max(1, int(view.shares.total[0]))
    return {"queue": queue, "starts_in_ms": round(waits_us / 1000, 1)}

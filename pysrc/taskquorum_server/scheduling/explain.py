"""Explains why a task is waiting: the constraints that each agent fails, its queue position and its estimated start.

An agent passes all constraints exactly when it is eligible for the task and has room for it now. Scores and order come from
the kernels (`explain_kernels`), and this module only labels them. Levels range from 0 to 1, as in the API.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from taskquorum.common.protocol import SCORE_TERMS
from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.feed import AgentUpdate, ClassSpec
from taskquorum_server.scheduling.fleet import Fleet
from taskquorum_server.scheduling.kernels import (
    explain_kernels,
    gang_kernels,
    group_kernels,
    limit_kernels,
)
from taskquorum_server.scheduling.name_columns import NOBODY, SHARED, TENANT
from taskquorum_server.scheduling.policy import Policy
from taskquorum_server.scheduling.reliability import ALL_TENANTS
from taskquorum_server.scheduling.view import View

LANES: Final = ("critical", "interactive", "batch", "best-effort")
_STATES: Final = {col.QUEUED: "queued", col.STALLED: "queued", col.GATHERED: "queued", col.PENDING: "proposed", col.HELD: "held"}
_DETAILS: Final = {
    "failing": "paused for up to a minute, because it keeps failing tasks of this type",
    "failed_before": "the task has failed on this agent, so its last attempt waits up to 30 s for another",
    "reserved": "reserved for a larger task or a gang that is ahead in the queue",
}


class Test(NamedTuple):
    """One condition that an agent must meet to run a task, such as a required label, and whether each agent meets it."""

    constraint: str
    name: str | None
    needs: Any
    has: Callable[[int], Any]
    """Returns an agent's actual value for the constraint, given the agent's row."""
    met: NDArray[np.bool_]
    amounts: NDArray[Any] | None = None
    """For a numeric requirement in `needs`, the amount that each agent has."""

    def to_json(self, agent: int | None = None) -> dict[str, Any]:
        """Returns the constraint as a JSON object, including the actual value of `agent` if one is given."""
        shown = {"constraint": self.constraint, "name": self.name, "needs": self.needs}
        if self.constraint == "too_many_names":
            shown["detail"] = (
                f"the scheduler has reached its limit of distinct requirement names, so {self.name!r} must wait until "
                "tasks that require other names have finished"
            )
        elif self.constraint in _DETAILS:
            shown["detail"] = _DETAILS[self.constraint]
        return shown if agent is None else {**shown, "has": self.has(agent)}


def tests_of(view: View, klass: int, excluded: frozenset[int] = frozenset()) -> list[Test]:
    """Returns the conditions that an agent must meet to run tasks of a requirement class.

    They are in display order, with permanent conditions (such as labels) first and temporary ones (such as free capacity) last.
    """
    fleet = view.fleet
    a = fleet.agents
    m = fleet.agent_count
    spec = fleet.class_spec(klass)
    names = fleet.names
    nothing = np.zeros(m, np.int64)
    takes = _bit(a.kinds, int(fleet.classes.kind[klass]))[:m]
    tests = [Test("status", None, "up", _declared(fleet, _status), a.placeable[:m] != 0)]
    if not names.is_refused(names.types, spec.task_type):
        tests.append(Test("task_type", None, spec.task_type, _declared(fleet, lambda agent: list(agent.task_types)), takes))
    for label, value in spec.labels:
        if not names.is_refused(names.labels, (label, value)):
            has = _declared(fleet, partial(_label, label))
            tests.append(Test("label", label, value, has, _bit(a.labels, names.labels.at.get((label, value), NOBODY))[:m]))
    if spec.tenant:
        works_for = _bit(a.labels, names.labels.at.get((TENANT, spec.tenant), SHARED))[:m]
        tests.append(Test("tenant", None, spec.tenant, _declared(fleet, lambda agent: None), works_for))
    for name, least, _ in spec.capabilities:
        if not names.is_refused(names.capabilities, name):
            level = np.maximum(a.capability[:m, names.capabilities.at.get(name, NOBODY)], 0)
            tests.append(Test("capability", name, least / k.SCALE, _cell(level / k.SCALE), level >= least, level / k.SCALE))
    demands = []
    for name, amount in spec.resources:
        if amount > 0 and not names.is_refused(names.resources, name):
            at = names.resources.at.get(name)
            total = nothing if at is None else a.total[:m, at]
            tests.append(Test("resource", name, amount, _cell(total), total >= amount, total))
            demands += [] if at is None else [(name, amount, at)]
    if lacks_column := _refused_names(fleet, spec):
        # The scheduler can track only a limited number of names. If the task type is the only name that did not fit, agents that
        # accept every task type can still run the task.
        met = takes if lacks_column == [spec.task_type] and spec.task_type not in names.types.at else nothing != 0
        tests.append(Test("too_many_names", lacks_column[0], None, _declared(fleet, lambda agent: None), met))
    if excluded:
        tests.append(Test("excluded", None, None, _declared(fleet, lambda agent: None), ~np.isin(np.arange(m), list(excluded))))
    for name, amount, at in demands:
        free = _free(a, at)[:m]
        tests.append(Test("busy", name, amount, _cell(np.maximum(free, 0)), free >= amount, free))
    return tests


def _refused_names(fleet: Fleet, spec: ClassSpec) -> list[str]:
    """Returns the required resources, capabilities, labels and task types that the scheduler has no room to track.

    Only names that at least one agent offers are included.
    """
    names = fleet.names
    if not names.has_refused:
        return []
    return [
        *(name for name, amount in spec.resources if amount > 0 and names.is_refused(names.resources, name)),
        *(name for name, least, _ in spec.capabilities if least > 0 and names.is_refused(names.capabilities, name)),
        *(label[0] for label in spec.labels if names.is_refused(names.labels, label)),
        *([spec.task_type] if names.is_refused(names.types, spec.task_type) else []),
    ]


def _bit(words: col.U64, bit: int) -> NDArray[np.bool_]:
    """Returns whether `bit` is set in each agent's bit set."""
    is_set: NDArray[np.bool_] = (words[:, bit // 64] >> np.uint64(bit % 64)) & np.uint64(1) != 0
    return is_set


def _cell(column: NDArray[Any]) -> Callable[[int], Any]:
    return lambda row: column[row].item()


def _declared(fleet: Fleet, of: Callable[[AgentUpdate], Any]) -> Callable[[int], Any]:
    """Returns a getter that takes an agent's row and applies `of` to that agent's registration.

    The getter returns None if the scheduler has not received the registration yet.
    """

    def has(row: int) -> Any:
        agent = fleet.agent_spec(row)
        return None if agent is None else of(agent)

    return has


def _status(agent: AgentUpdate) -> str:
    if agent.status != "up":
        return str(agent.status)
    if not agent.placeable:
        return "its node is draining"
    return "cordoned: it lost too many leases" if agent.cordoned_until_us else "suspected: its heartbeats are late"


def _label(label: str, agent: AgentUpdate) -> str | None:
    return dict(agent.labels).get(label)


def _free(a: col.Agents, resource: int) -> NDArray[np.int64]:
    """Returns each agent's free amount of a resource, computed as in `match_kernels.fit`."""
    whole = a.total[:, resource]
    free = whole - a.leased[:, resource]
    measured = int(a.measured[resource])
    if measured < 0:
        return free
    used = a.in_use[:, measured].astype(np.int64) - k.LOAD_FORGIVEN
    return np.where(used > 0, np.minimum(free, whole * (k.SCALE - np.minimum(used, k.SCALE)) // k.SCALE), free)


def named_terms(terms: Any) -> dict[str, float]:
    """Returns the components of a placement score by name, each scaled to the range 0 to 1."""
    return {name: int(value) / k.SCALE for name, value in zip(SCORE_TERMS, terms, strict=False)}


def explain(
    task_id: bytes, task_type: str, requirements: Mapping[str, Any], shown: int, tenant: str = "", hide_others: bool = False
) -> Callable[[Policy, int], dict[str, Any]]:
    """Returns a policy query that explains an unfinished task, listing at most `shown` agents.

    `requirements` has the format of a submit command. With `hide_others`, the agents of other tenants are neither listed nor
    counted. Times in the result are milliseconds from now.
    """

    def answer(policy: Policy, now_us: int) -> dict[str, Any]:
        view = policy.view
        view.refresh(now_us)
        row = view.row_of(task_id)
        klass = int(view.tasks.klass[row]) if row >= 0 else view.fleet.class_of(task_type, requirements, tenant)
        found: dict[str, Any] = {"state": _STATES[int(view.tasks.state[row])] if row >= 0 else None}
        if klass is None:
            return found
        size = round(float(np.exp(view.tasks.size[row]))) if row >= 0 else 0
        forecast = view.predictor.forecast(klass, int(view.fleet.class_kind[klass]), size if size > 1 else 0)
        found["predicted"] = dict(zip(("p50_ms", "p90_ms", "samples", "level"), forecast, strict=True))
        if row >= 0 and found["state"] == "held":
            found["ends_in_ms"] = max(0, int(view.tasks.ends[row]) - now_us) / 1000
            return found
        found |= _agents(view, klass, row, shown, tenant if hide_others else None, now_us)
        if found["state"] == "queued":
            found["held_back"] = _held_back(view, row, now_us)
            found |= _queue(policy, row, klass, now_us, found["agents"]["feasible"] > 0)
        return found

    return answer


def _held_back(view: View, row: int, now_us: int) -> list[dict[str, Any]]:
    """Returns the reasons other than agents for which a queued task cannot start: concurrency limit, rate limit or gang."""
    t = view.tasks
    limits = view.shares.limits
    gangs = view.queue.gangs
    reasons = []
    limit = int(t.limit[row])
    gang = int(t.gang[row])
    if limit:
        running = int(limits.running[limits.key[limit]])
        opens_us = limit_kernels.opens_at(limits, limit, now_us)
        if opens_us < 0:
            reasons.append(_full_key(int(limits.most[limit]), running, *view.kept_places.get(limit, (0, ()))))
        elif opens_us > now_us:
            wait = f"its rate limit allows it to start in {(opens_us - now_us) / 1e6:.1f} s"
            reasons.append({"constraint": "rate", "detail": wait})
    size = int(gangs.size[gang])
    ready = int(gangs.waiting[gang])
    if gang and ready < size:
        reasons.append(
            {
                "constraint": "gang",
                "needs": size,
                "has": ready,
                "detail": f"only {ready} of the {size} tasks in its gang are ready",
            }
        )
    elif gang:
        members = np.empty(size, np.int64)
        gang_kernels.list_members(t, view.queue, gang, members)
        are_open = gang_kernels.are_limits_open(t, view.queue, limits, members, now_us)
        cause = "the agents have no room for" if are_open else "a concurrency or rate limit does not allow"
        reasons.append(
            {"constraint": "gang", "needs": size, "has": ready, "detail": f"{cause} all {size} tasks of its gang at once"}
        )
    return reasons


def _full_key(most: int, running: int, kept: int, keepers: tuple[str, ...]) -> dict[str, Any]:
    """Returns the explanation for a task that is blocked by its concurrency limit.

    `kept` is the number of slots that suspended tasks hold, and `keepers` lists some of those tasks. `most` is the limit minus
    `kept`.
    """
    reason = {
        "constraint": "concurrency",
        "needs": most + kept,
        "has": running + kept,
        "detail": f"its concurrency key is at its limit, with {running} running",
    }
    if keepers:
        keep = f"a slot held by the suspended task {keepers[0]}" if len(keepers) == 1 else "slots held by suspended tasks"
        among = "" if len(keepers) == 1 else f", including {', '.join(keepers)}"
        reason |= {
            "task_id": keepers[0],
            "detail": f"its concurrency key is at its limit, with {running} running and {keep}{among}",
        }
    return reason


def _temporary_tests(view: View, klass: int, row: int, is_matched: NDArray[np.bool_], now_us: int) -> list[Test]:
    """Returns the conditions that the scheduler itself imposes for a while. `row` is −1 for a task that is not queued."""
    fleet = view.fleet
    t = view.tasks
    records = fleet.match.records
    holders = fleet.agents.reserved_for[: fleet.agent_count]
    is_paused = np.zeros(fleet.agent_count, np.bool_)
    applies = (records[:, 0] == fleet.class_kind[klass]) & np.isin(records[:, 3], (ALL_TENANTS, fleet.classes.tenant[klass]))
    is_paused[records[applies, 1]] = True
    is_reserved = (row >= 0) & (holders >= 0) & (holders != row) & np.isin(t.state[holders], (col.QUEUED, col.STALLED))
    if t.gang[row]:
        is_reserved &= t.gang[holders] != t.gang[row]
    is_avoided = np.zeros(fleet.agent_count, np.bool_)
    if row >= 0 and now_us < t.patient_until[row]:
        is_avoided[view.agents_listed_at(int(t.failed_on[row]))] = True
    nothing = _declared(fleet, lambda agent: None)
    return [
        Test("failing", None, None, nothing, is_matched | ~is_paused),
        Test("failed_before", None, None, nothing, ~is_avoided),
        Test("reserved", None, None, nothing, ~is_reserved),
    ]


def _agents(view: View, klass: int, row: int, shown: int, tenant: str | None, now_us: int) -> dict[str, Any]:
    """Counts the agents that could take the task and those that fail each constraint, and describes the best `shown` agents.

    If `tenant` is given, only the agents that may work for that tenant are included.
    """
    fleet = view.fleet
    m = fleet.agent_count

    def is_listed(spec: AgentUpdate | None) -> bool:
        return spec is not None and spec.status != "left" and (tenant is None or spec.tenant in ("", tenant))

    listed = np.array([is_listed(fleet.agent_spec(agent)) for agent in range(m)], np.bool_)
    scores = np.zeros(m, np.int64)
    free = np.zeros(m, np.int64)
    terms = np.zeros((m, k.TERMS), np.int64)
    explain_kernels.weigh(fleet.classes, fleet.agents, fleet.match, view.queue.cell, view.weights, m, klass, scores, terms, free)
    tests = tests_of(view, klass, frozenset(view.excluded_agents(row) if row >= 0 else ()))
    tests += _temporary_tests(view, klass, row, terms[:, k.MATCH] >= 0, now_us)
    failed = np.array([~test.met for test in tests]).reshape(len(tests), m)
    # An agent can have enough free capacity in total but not on a single device.
    split_devices = (scores < 0) & ~failed.any(axis=0)
    if split_devices.any():
        tests.append(Test("devices", None, None, _declared(fleet, lambda agent: None), ~split_devices))
        failed = np.vstack((failed, split_devices))
    first = np.where(failed.any(axis=0), failed.argmax(axis=0), -1)
    order = np.lexsort((fleet.agents.rank[:m], free, -scores, *reversed(_distances(tests, m))))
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
        if (usual_us := view.speeds.duration_us(klass, agent)) is not None:
            candidate["p50_ms"] = round(usual_us / 1000, 1)
        candidates.append(candidate)
    feasible = int((listed & (first < 0)).sum())
    return {"agents": {"known": int(listed.sum()), "feasible": feasible, "blocked": blocked}, "candidates": candidates}


def _distances(tests: list[Test], agents: int) -> list[NDArray[np.float64]]:
    """Returns sort keys that rank the agents by how close they are to being able to run the task.

    The most important key comes first. An agent is closest if its obstacles are temporary, such as being busy. Next is an agent
    whose configuration would have to change, and last is one that does not serve the task's type or tenant. Within each group,
    agents are ranked by the number of failed conditions, and then by the fraction of the required amounts that they lack.
    """
    other, changes, changes_gap, waits, waits_gap = keys = [np.zeros(agents) for _ in range(5)]
    for test in tests:
        gap = ~test.met if test.amounts is None or not test.needs else np.clip(1 - test.amounts / test.needs, 0, 1)
        if test.constraint in ("task_type", "tenant"):
            other += ~test.met
        elif test.constraint in ("busy", "devices", "failing", "failed_before", "reserved"):
            waits += ~test.met
            waits_gap += gap
        else:
            changes += ~test.met
            changes_gap += gap
    return keys


def _queue(policy: Policy, row: int, klass: int, now_us: int, feasible: bool) -> dict[str, Any]:
    """Returns a task's position in the queue and its predicted start time."""
    view = policy.view
    t = view.tasks
    fleet = view.fleet
    queue: dict[str, Any] = {"lane": LANES[group_kernels.lane_of(int(t.priority[row]))], "waiting": view.queued}
    ahead = others = 0
    if t.state[row] == col.QUEUED:
        values = np.zeros(view.groups.root.size)
        ahead, others = explain_kernels.place_of(
            t, view.queue, view.groups, view.shares, view.units, row, now_us, policy.order, values
        )
        queue |= {"place": ahead + 1, "others": others}
    # Call this kernel even if its result is not needed, so that the warm-up compiles it.
    room_us = explain_kernels.room_from(
        t, fleet.classes, fleet.agents, view.shares, fleet.match, view.queue.cell, fleet.agent_count, klass, now_us, False
    )
    at = now_us if feasible else room_us
    if at < 0:
        return {"queue": queue, "starts_in_ms": None}
    # Estimate the wait by assuming that each task ahead occupies one slot for the mean duration. Other tenants' tasks take turns
    # with this tenant's, so count up to as many of theirs.
    turns = ahead + min(ahead, others)
    mean_us = float(view.shares.mean[col.MEAN_RUN_US]) or float(k.DURATION_US)
    waits_us = at - now_us + turns * mean_us / max(1, int(view.shares.total[0]))
    return {"queue": queue, "starts_in_ms": round(waits_us / 1000, 1)}

"""A slow and simple reference implementation of the scheduling policy in Python and NumPy. The kernels must agree with it."""

import json
import math
import struct
from collections import defaultdict
from dataclasses import dataclass, field
from unittest import mock

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling import partitions
from taskquorum_server.scheduling.columns import Times
from taskquorum_server.scheduling.feed import ArrayBatch
from taskquorum_server.scheduling.prediction import Predictor, Runs
from taskquorum_server.scheduling.reliability import Reliability

undivided = mock.patch.object(partitions, "FORMS_MAX", 0)
"""Keeps the policy from dividing the cluster, so that it can be compared with the model."""
OPS = {"ready": 1, "gone": 2, "taken": 3, "freed": 4}


@dataclass
class FakeBatch(ArrayBatch):
    """A `PolicyBatch` built row by row."""

    reset: bool = False
    leader: bool = True
    term: int = 1
    cluster_us: int = 0
    wall_us: int = 0
    rows: list[dict] = field(default_factory=list)
    told_classes: list[dict] = field(default_factory=list)
    told_agents: list[dict] = field(default_factory=list)
    told_loads: list[tuple[int, tuple[int, int, int]]] = field(default_factory=list)
    told_weights: list[int] = field(default_factory=list)
    told_shares: list[tuple[int, int]] = field(default_factory=list)
    told_progress: list[tuple[int, int, int]] = field(default_factory=list)
    heartbeat_ms: int = 0
    load_ages_ms: list[int] = field(default_factory=list)
    told_excluded: list[tuple[str, list[str]]] = field(default_factory=list)
    told_graphs: list[dict] = field(default_factory=list)
    told_graphs_ended: list[int] = field(default_factory=list)
    told_limits: list[dict] = field(default_factory=list)
    told_gangs: list[dict] = field(default_factory=list)

    def add(self, op: str, task: int, **row: int) -> None:
        self.rows.append({"op": op, "task": task, **row})

    def _column(self, name: str, kind: type) -> np.ndarray:
        return np.array([row.get(name, 0) for row in self.rows], kind)

    op = property(lambda self: np.array([OPS[row["op"]] for row in self.rows], np.uint8))
    task = property(lambda self: np.frombuffer(b"".join(task_id(row["task"]) for row in self.rows), np.uint64))
    epoch = property(lambda self: self._column("epoch", np.uint32))
    klass = property(lambda self: self._column("klass", np.uint32))
    agent = property(lambda self: self._column("agent", np.uint32))
    priority = property(lambda self: self._column("priority", np.int32))
    order = property(lambda self: self._column("order", np.uint64))
    position = property(lambda self: self._column("position", np.uint32))
    ready_us = property(lambda self: self._column("ready", np.uint64))
    tenant = property(lambda self: self._column("tenant", np.uint32))
    unit = property(lambda self: self._column("unit", np.uint32))
    deadline_us = property(lambda self: self._column("deadline", np.uint64))
    limit = property(lambda self: self._column("limit", np.uint32))
    gang = property(lambda self: self._column("gang", np.uint32))
    flags = property(lambda self: self._column("flags", np.uint16))
    limits = property(lambda self: json.dumps(self.told_limits).encode())
    gangs = property(lambda self: json.dumps(self.told_gangs).encode())
    expected_us = property(lambda self: self._column("expected", np.uint64))
    run_us = property(lambda self: self._column("run_us", np.uint64))
    quality_bp = property(lambda self: np.array([row.get("quality", -1) for row in self.rows], np.int16))
    size_hint = property(lambda self: self._column("size", np.uint64))
    success = property(lambda self: self._column("success", np.uint8))
    load_agent = property(lambda self: np.array([agent for agent, _ in self.told_loads], np.uint32))
    load_bp = property(lambda self: np.array([load for _, load in self.told_loads], np.uint16))
    weights = property(lambda self: np.array(self.told_weights, np.uint16))
    share_tenant = property(lambda self: np.array([tenant for tenant, _ in self.told_shares], np.uint32))
    share_weight = property(lambda self: np.array([weight for _, weight in self.told_shares], np.uint32))
    load_age_ms = property(lambda self: np.array(self.load_ages_ms or [0] * len(self.told_loads), np.uint32))
    progress_task = property(lambda self: np.frombuffer(b"".join(task_id(task) for task, *_ in self.told_progress), np.uint64))
    progress_bp = property(lambda self: np.array([bp for _, bp, _ in self.told_progress], np.uint16))
    progress_flags = property(lambda self: np.array([flags for *_, flags in self.told_progress], np.uint8))
    classes = property(lambda self: json.dumps(self.told_classes).encode())
    agents = property(lambda self: json.dumps(self.told_agents).encode())
    graphs = property(lambda self: json.dumps(self.told_graphs).encode())
    graphs_ended = property(lambda self: np.array(self.told_graphs_ended, np.uint32))
    excluded = property(lambda self: json.dumps(self.told_excluded).encode())


def task_id(number: int) -> bytes:
    """Returns a task id that often collides in the hash table, because the half that is mixed first varies in only four bits."""
    return struct.pack(">QQ", number >> 4, number & 15)


def agent_told(number: int, **fields) -> dict:
    return {
        "agent": number,
        "agent_id": f"agent-{number:03}",
        "agent_epoch": number + 10,
        "node_id": f"node-{number % 2}",
        "placeable": True,
        "resources": [["slots", 2]],
        **fields,
    }


def class_told(number: int, **fields) -> dict:
    return {"klass": number, "task_type": "t", "resources": [["slots", 1]], **fields}


def lane_of(priority: int) -> int:
    return 0 if priority >= 9 else 1 if priority >= 5 else 2 if priority >= 0 else 3


class Account:
    """The usage of either the tenants or the lanes."""

    def __init__(self):
        self.used, self.last, self.competing = defaultdict(float), defaultdict(float), set()

    def rejoin(self, party, waiting=frozenset()):
        before, level = self.used[party], min((self.used[other] for other in self.competing), default=-math.inf)
        if before < level:
            for other in waiting - self.competing:
                if self.used[other] > before:
                    self.used[other] = max(self.used[other], level + min(self.used[other] - before, self.last[other]))
            self.used[party] = level
        self.competing.add(party)

    def serve(self, party, waiting, rivals):
        self.rejoin(party, waiting)
        self.competing &= {party} | rivals

    def charge(self, party, amount, is_new):
        self.used[party] += amount
        if is_new:
            self.last[party] = amount


@dataclass(eq=False)
class Reservation:
    task: dict
    at: int
    agent: int
    extra: dict[str, int]
    wanted: list[int]


class Model:
    """Implements the state transitions and choices described in docs/concepts/scheduling.md, using dicts instead of arrays.

    It has one partition, and no limits or gangs. test_generated_fleets.py covers those.
    """

    def __init__(self) -> None:
        self.classes: dict[int, dict] = {}
        self.agents: dict[int, dict] = {}
        self.tasks: dict[int, dict] = {}
        self.load: dict[int, list[int]] = {}
        self.reliability = Reliability()
        self.records: dict[tuple[int, int], tuple[int, int]] = {}
        """The success rate of a (task type, agent) pair, and whether the agent is paused."""
        self.tenants, self.lanes = Account(), Account()
        self.mean_us = 0.0
        self.finished = 0
        self.predictor = Predictor()
        self.weights = k.WEIGHTS
        self.reservations: list[Reservation] = []
        self.barred: dict[int, list[int]] = {}
        """For each task of the latest round, the agents that reservations kept it off."""
        self.outcomes: dict[tuple[int, str], tuple[float, float]] = {}
        """The weighted number of outcomes and their mean quality, for each agent and capability."""
        self.offered: set[str] = set()
        """The capabilities that some agent has declared so far. Outcomes are recorded only for these."""
        self.sizes: dict[int, list[float]] = {}
        """The logarithms of the size hints seen for each class that has no finished task yet."""
        self.kinds: dict[str, int] = {}
        self.kind = np.zeros(16, np.int64)
        self.median, self.late = np.full(16, float(k.DURATION_US)), np.full(16, float(k.DURATION_US))
        f64, i64 = (lambda: np.zeros(16)), (lambda: np.zeros(16, np.int64))
        self.times = Times(f64() + 1, f64() + 1, f64(), f64(), f64(), i64(), i64(), np.zeros(16, np.uint8))

    def apply(self, batch: FakeBatch, now: int = 0) -> None:
        self.classes.update((told["klass"], told) for told in batch.told_classes)
        self.agents.update((told["agent"], told) for told in batch.told_agents)
        self.offered.update(name for told in batch.told_agents for name, _ in told.get("capabilities", []))
        for told in batch.told_classes:
            self.kind[told["klass"]] = self.kinds.setdefault(told["task_type"], len(self.kinds))
        if batch.told_classes:
            self._predict(now)
        for agent, load in batch.told_loads:
            old = self.load.get(agent, [0, 0, 0])
            self.load[agent] = [
                (o * (k.SCALE - k.LOAD_ALPHA) + n * k.LOAD_ALPHA) // k.SCALE for o, n in zip(old, load, strict=True)
            ]
        for row in batch.rows:
            if row["op"] == "ready" and ln_size(row) and self.predictor.without_samples(np.array([row["klass"]]))[0]:
                self.sizes.setdefault(row["klass"], []).append(ln_size(row))
                self.times.size[row["klass"]] = sum(self.sizes[row["klass"]]) / len(self.sizes[row["klass"]])
        ended = []
        has_known_run = False
        for row in batch.rows:
            has_known_run |= bool(row.get("run_us")) and row["task"] in self.tasks
            self._row(row, now, ended)
        for klass, run_us, size, expected, bound, held in ended:
            one = [np.array([value], np.int64) for value in (klass, run_us, expected, bound, held)]
            self.predictor.learn(self.kind, self.times, Runs(one[0], one[1], np.array([size]), *one[2:]))
        if has_known_run:
            self._predict(now)
        if (table := self.reliability.table(now)) is not None:
            self.records = {(kind, agent): (rate, paused) for kind, agent, rate, paused in table.tolist()}
        for hexed, agent_ids in batch.told_excluded:
            for number, task in self.tasks.items():
                if task_id(number).hex() == hexed:
                    task["excluded"] = set(agent_ids) & {agent["agent_id"] for agent in self.agents.values()}

    def _predict(self, now: int) -> None:
        self.predictor.settle(self.kind, len(self.classes), self.median, self.late, self.times, now)

    def _row(self, row: dict, now: int, ended: list) -> None:
        known = self.tasks.get(row["task"])
        if row["op"] == "ready":
            self._end(row["task"], 0)
            self._wait(row)
            self.tasks[row["task"]] = {**row, "state": "queued", "agent": None}
        elif row["op"] == "gone":
            if known and known["state"] != "held":
                self._end(row["task"], 0)
        elif row["op"] == "taken":
            if known and known["state"] == "pending" and known["agent"] == row["agent"]:
                known["state"] = "held"
            else:
                self._end(row["task"], 0)
                self.tasks[row["task"]] = {**row, "state": "held"}
                self._serve(row, [])
                self._start(self.tasks[row["task"]], now)
        else:
            run_us = row.get("run_us", 0)
            if run_us:
                self.finished += 1
                self.mean_us += (run_us - self.mean_us) / min(self.finished, k.MEAN_SAMPLES)
                if known:
                    self._observe(known["klass"], row)
                    success = np.array([row.get("success", 0)], np.uint8)
                    self.reliability.observe(
                        np.array([row["task"]]),
                        self.kind[[known["klass"]]],
                        np.array([1]),
                        np.array([row["agent"]]),
                        success,
                        [0],
                        now,
                    )
                    held = known["state"] in ("held", "pending")
                    expected, bound = (max(1, known["ends"] - known["since"]), known["bound"]) if held else (0, 0)
                    if row.get("success"):
                        held_us = now - known["since"] if held else 0
                        ended.append((known["klass"], run_us, ln_size(known), expected, bound, held_us))
            if known and known["state"] in ("held", "pending") and known["agent"] == row["agent"]:
                self._end(row["task"], run_us)

    def _observe(self, klass: int, row: dict) -> None:
        quality = row.get("quality", -1)
        declared = dict(self.agents[row["agent"]].get("capabilities", [])) if row["agent"] in self.agents else {}
        needs = self.classes[klass].get("capabilities", [])
        weights = sum(weight for *_, weight in needs)
        for name, _, weight in needs if weights else ():
            if name not in self.offered:
                continue
            worth = (quality if quality >= 0 else declared.get(name, 0) * row.get("success", 0)) / k.SCALE
            seen, mean = self.outcomes.get((row["agent"], name), (0.0, 0.0))
            seen = k.LEARNED_MEMORY * seen + weight / weights
            self.outcomes[row["agent"], name] = seen, mean + weight / weights / seen * (worth - mean) if weight else mean

    def learned(self, agent: int, name: str, declared: int) -> int:
        seen, worth = self.outcomes.get((agent, name), (0.0, 0.0))
        if declared < 0 or seen == 0.0:
            return max(declared, 0)
        mean = (k.DECLARED_WEIGHT * declared + seen * worth * k.SCALE) / (k.DECLARED_WEIGHT + seen)
        level = int(min(max(mean, declared - k.LEARNED_REACH, 0.0), declared + k.LEARNED_REACH, k.SCALE) + 1e-6)
        return level // k.QUANTUM * k.QUANTUM

    def _waiting(self) -> list[dict]:
        return [task for task in self.tasks.values() if task["state"] in ("queued", "stalled")]

    def _accounts(self) -> list[tuple]:
        return [(self.tenants, lambda task: task.get("tenant", 0)), (self.lanes, lambda task: lane_of(task.get("priority", 0)))]

    def _wait(self, row: dict) -> None:
        for account, party_of in self._accounts():
            if party_of(row) not in map(party_of, self._waiting()):
                account.rejoin(party_of(row))

    def _serve(self, task: dict, rivals: list[dict]) -> None:
        for account, party_of in self._accounts():
            account.serve(party_of(task), set(map(party_of, self._waiting())), set(map(party_of, rivals)))

    def duration(self, task: dict) -> float:
        if task.get("expected"):
            return float(task["expected"])
        klass, times = task["klass"], self.times
        by_size = 0.0
        if times.slope[klass] and ln_size(task) and times.size[klass]:
            by_size = float(times.slope[klass] * (ln_size(task) - times.size[klass]))
        return float(self.median[klass] * math.exp(min(k.SIZE_REACH, max(-k.SIZE_REACH, by_size))))

    def share(self, klass: int) -> float:
        found = [0.0]
        for name, amount in self.classes[klass]["resources"]:
            total = sum(dict(agent["resources"]).get(name, 0) for agent in self.agents.values() if agent["placeable"])
            found.append(min(amount / total, 1.0) if total else 0.0)
        return max(found)

    def _charge(self, task: dict, used: float) -> None:
        more = used - task.get("charge", 0.0)
        lane, is_new = lane_of(task.get("priority", 0)), not task.get("charge")
        self.tenants.charge(task.get("tenant", 0), more, is_new)
        self.lanes.charge(lane, more / k.LANE_WEIGHTS[lane], is_new)
        task["charge"] = used

    def _start(self, task: dict, now: int) -> None:
        duration, klass = self.duration(task), task["klass"]
        bound = min(duration * self.times.width[klass], max(duration, self.times.most[klass]))
        task.update(since=now, ends=now + int(duration), bound=int(bound))
        self.times.running[klass] += 1
        self.times.started[klass] += now
        self._charge(task, self.share(task["klass"]) * duration)

    def _end(self, number: int, run_us: int) -> None:
        task = self.tasks.pop(number, None)
        if task and task["state"] in ("held", "pending"):
            self.times.running[task["klass"]] -= 1
            self.times.started[task["klass"]] -= task["since"]
            self._charge(task, self.share(task["klass"]) * run_us)

    def leased(self, agent: int, resource: str) -> int:
        return sum(
            dict(self.classes[task["klass"]]["resources"]).get(resource, 0)
            for task in self.tasks.values()
            if task["state"] in ("held", "pending") and task["agent"] == agent
        )

    def free(self, agent: int, resource: str) -> int:
        total = dict(self.agents[agent]["resources"]).get(resource, 0)
        free = total - self.leased(agent, resource)
        at = {"cpu_milli": 0, "memory_mb": 1}.get(resource)
        if at is not None:
            used = self.load.get(agent, [0, 0, 0])[at] - k.LOAD_FORGIVEN
            if used > 0:
                free = min(free, total * (k.SCALE - min(used, k.SCALE)) // k.SCALE)
        return free

    def match(self, klass: dict, agent: dict) -> int:
        if agent.get("task_types") and klass["task_type"] not in agent["task_types"]:
            return -1
        if any(label not in agent.get("labels", []) for label in klass.get("labels", [])):
            return -1
        levels = dict(agent.get("capabilities", []))
        needs = klass.get("capabilities", [])
        if any(levels.get(name, 0) < least for name, least, _ in needs):
            return -1
        totals = dict(agent["resources"])
        if any(amount > totals.get(name, 0) for name, amount in klass["resources"]):
            return -1
        weights = np.array([weight for *_, weight in needs], np.int64)
        declared = np.array([self.learned(agent["agent"], name, levels.get(name, -1)) for name, *_ in needs], np.int64)
        if weights.sum() == 0:
            return k.SCALE
        return int((weights * declared).sum() // weights.sum()) // k.QUANTUM * k.QUANTUM

    def _record(self, task: dict, agent: int) -> tuple[int, int]:
        return self.records.get((int(self.kind[task["klass"]]), agent), (k.SCALE, 0))

    def _eligible(self, task: dict) -> list[int]:
        able = [
            n for n, agent in self.agents.items() if agent["placeable"] and self.match(self.classes[task["klass"]], agent) >= 0
        ]
        working = [n for n in able if not self._record(task, n)[1]] or able
        return [n for n in working if self.agents[n]["agent_id"] not in task.get("excluded", ())]

    def candidates(self, task: dict) -> list[tuple[int, int, str, int, list[int]]]:
        """Returns (−score, free share, agent id, agent, terms) for every agent that can take the task now, best first."""
        klass = self.classes[task["klass"]]
        demand = dict(klass["resources"])
        found = []
        for number in self._eligible(task):
            agent = self.agents[number]
            if any(amount > 0 and amount > self.free(number, name) for name, amount in demand.items()):
                continue
            terms = self.terms(number, demand, self.match(klass, agent), self._record(task, number)[0])
            score = int(np.dot(self.weights, terms))
            # The kernels only have columns for resources that some class requires.
            asked = {name for klass in self.classes.values() for name, _ in klass["resources"]} | {"slots"}
            tight = sum(
                (total - self.leased(number, name)) * k.SCALE // total
                for name, total in agent["resources"]
                if total > 0 and name in asked
            )
            found.append((-score, tight, agent["agent_id"], number, terms))
        return sorted(found)

    def terms(self, number: int, demand: dict[str, int], match: int, success: int) -> list[int]:
        agent = self.agents[number]
        totals = dict(agent["resources"])
        slots = totals.get("slots", 0)
        unloaded = k.SCALE - min(max(self.load.get(number, [0, 0, 0])), k.LOAD_MAX)
        if slots:
            unloaded = unloaded * max(slots - self.leased(number, "slots"), 0) // slots
        shares = [
            max(self.free(number, name) - amount, 0) * k.SCALE // totals[name]
            for name, amount in demand.items()
            if name != "slots" and amount > 0
        ]
        peers = [other for other, told in self.agents.items() if told["node_id"] == agent["node_id"]]
        of_node = sum(dict(self.agents[peer]["resources"]).get("slots", 0) for peer in peers if self.agents[peer]["placeable"])
        spread = k.NEUTRAL
        if of_node:
            spread = min(max(k.SCALE - sum(self.leased(peer, "slots") for peer in peers) * k.SCALE // of_node, 0), k.SCALE)
        return [
            match,
            success,
            unloaded // k.QUANTUM * k.QUANTUM,
            k.NEUTRAL if not shares else k.SCALE - min(sum(shares) // len(shares), k.SCALE),
            k.NEUTRAL,
            spread,
        ]

    def _value(self, task: dict, now: int) -> float:
        """Returns the task's sort key: resource share times duration, reduced for higher priority and for longer waiting."""
        area = self.share(task["klass"]) * self.duration(task)
        priority, waited = task.get("priority", 0), float(now - task.get("ready", 0))
        if self.finished and waited > 0 and self.mean_us > 0:
            turns = waited / (k.AGEING_DURATIONS * self.mean_us)
            area = area / (1.0 + turns * turns)
        return area / k.PRIORITY_FACTOR ** (priority - (9, 5, 0, -10)[lane_of(priority)])

    def _open(self, closed: set) -> list[tuple[int, dict]]:
        """Returns the queued tasks, ignoring the groups in `closed`."""
        return [
            (number, task) for number, task in self.tasks.items() if task["state"] == "queued" and group_of(task) not in closed
        ]

    def _competing(self, closed: set) -> list[tuple[int, dict]]:
        """Returns the tasks that may be scheduled next."""
        waiting = self._open(closed)
        slots = sum(dict(agent["resources"]).get("slots", 0) for agent in self.agents.values() if agent["placeable"])
        critical = sum(
            dict(self.classes[task["klass"]]["resources"]).get("slots", 0)
            for task in self.tasks.values()
            if task["state"] in ("held", "pending") and lane_of(task.get("priority", 0)) == 0
        )
        lower = {task.get("tenant", 0) for _, task in waiting if lane_of(task.get("priority", 0)) > 0}

        def is_capped(task: dict) -> bool:
            is_critical = lane_of(task.get("priority", 0)) == 0
            return is_critical and critical >= k.CRITICAL_SLOTS * slots and bool(lower - {task.get("tenant", 0)})

        return [(number, task) for number, task in waiting if not is_capped(task)]

    def _next(self, waiting: list[tuple[int, dict]], now: int) -> int:
        lanes = {lane_of(task.get("priority", 0)) for _, task in waiting}
        lane = min(lanes, key=lambda lane: (self.lanes.used[lane], lane))
        waiting = [(number, task) for number, task in waiting if lane_of(task.get("priority", 0)) == lane]
        tenants = {task.get("tenant", 0) for _, task in waiting}
        tenant = min(tenants, key=lambda tenant: (self.tenants.used[tenant], tenant))
        waiting = [(number, task) for number, task in waiting if task.get("tenant", 0) == tenant]
        groups: dict[tuple, tuple] = {}
        for number, task in waiting:
            place = (task.get("order", 0), task.get("position", 0), np.frombuffer(task_id(number), np.uint64).tolist())
            groups[group_of(task)] = min(groups.get(group_of(task), (place, number)), (place, number))
        heads = [(self._value(self.tasks[n], now), self.tasks[n].get("ready", 0), place[:2], n) for place, n in groups.values()]
        return min(heads)[-1]

    def _ends(self, task: dict, now: int, late: bool) -> int:
        """Returns the predicted finish time of a running task.

        With `late`, uses the 90th percentile of its class, unless the task states its own duration or size.
        """
        ends = task["ends"]
        if late and not task.get("expected") and not ln_size(task):
            ends = task["since"] + int(self.late[task["klass"]])
        return ends if ends > now else now + 1 + int((now - task["since"]) * k.OVERDUE)

    def _room_at(self, agent: int, demand: dict[str, int], now: int, late: bool) -> tuple[int, dict[str, int]] | None:
        """Returns when the agent is predicted to have room for `demand`, and the resources that would then be left over."""
        names = {name for klass in self.classes.values() for name, _ in klass["resources"]} | {"slots"}
        totals = dict(self.agents[agent]["resources"])
        left = {name: totals.get(name, 0) - self.leased(agent, name) - demand.get(name, 0) for name in names}
        held = [task for task in self.tasks.values() if task["state"] in ("held", "pending") and task["agent"] == agent]
        at = now
        ends = sorted((self._ends(task, now, late), place) for place, task in enumerate(held))
        for end, place in ends:
            if end > at and min(left.values()) >= 0:
                break
            at = end
            for name, amount in self.classes[held[place]["klass"]]["resources"]:
                left[name] += amount
        return (at, left) if min(left.values()) >= 0 else None

    def decide(self, limit: int, now: int = 0) -> list[tuple[int, int, list[int]]]:
        """Returns the (task, agent, terms) assignments in the order in which they were decided."""
        decided: list[tuple[int, int, list[int]]] = []
        closed: set[tuple] = set()
        self.barred = {}
        if not self._waiting():
            self.reservations = []
        if not any(agent["placeable"] and self.leased(n, "slots") < dict(agent["resources"]).get("slots", 0)
                   for n, agent in self.agents.items()):  # fmt: skip
            return []
        earlier, self.reservations = self.live_reservations(), []
        for reservation in earlier:
            if lane_of(reservation.task.get("priority", 0)) == 0:
                self._reserve(reservation.task, now)
        while len(decided) < limit and (competing := self._competing(closed)):
            number = self._next(competing, now)
            task = self.tasks[number]
            demand, others = self._demand(task), [one for one in self.reservations if one.task is not task]
            self.barred[number] = [
                one.agent
                for one in others
                if now + self.duration(task) > one.at and any(amount > one.extra.get(name, 0) for name, amount in demand.items())
            ]
            if allowed := [one for one in self.candidates(task) if one[3] not in self.barred[number]]:
                *_, agent, terms = allowed[0]
                # A tenant whose critical tasks are capped keeps its credit while another tenant's critical task is served.
                rivals = self._open(closed) if lane_of(task.get("priority", 0)) == 0 else competing
                self._serve(task, [rival for _, rival in rivals])
                task.update(state="pending", agent=agent)
                self._start(task, now)
                self.reservations = others
                for one in others:
                    if agent == one.agent and task["ends"] > one.at:
                        one.extra = {name: amount - demand.get(name, 0) for name, amount in one.extra.items()}
                decided.append((number, agent, terms))
                continue
            if demand.get("slots", 0) > 1 or len(demand) > 1:
                self._reserve(task, now)
            if task.get("excluded"):
                task["state"] = "stalled"  # A task with excluded agents does not hold up the rest of its group.
            else:
                closed.add(group_of(task))
        for task in self._waiting():
            task["state"] = "queued"
        return decided

    def live_reservations(self) -> list[Reservation]:
        return [one for one in self.reservations if any(task is one.task for task in self._waiting())]

    def _demand(self, task: dict) -> dict[str, int]:
        return {name: amount for name, amount in self.classes[task["klass"]]["resources"] if amount > 0}

    def _reserve(self, task: dict, now: int) -> None:
        can = [n for n in self._eligible(task) if all(n not in one.wanted for one in self.reservations)]
        demand, late = self._demand(task), lane_of(task.get("priority", 0)) == 0
        found = [(at[0], self.agents[n]["agent_id"], n, at[1]) for n in can if (at := self._room_at(n, demand, now, late))]
        if found:
            at, _, agent, extra = min(found, key=lambda one: one[:2])
            self.reservations.append(Reservation(task, at, agent, extra, can))


def group_of(task: dict) -> tuple:
    """Returns the key of the task's group. Tasks in one group share a heap."""
    told = task.get("expected", 0) or (-1 - int(ln_size(task) / (2 * math.log(2))) if ln_size(task) else 0)
    return task.get("tenant", 0), task["klass"], task.get("priority", 0), told


def ln_size(task: dict) -> float:
    return math.log(max(1, task.get("size", 0)))

"""A node without a log: drives the policy that serves, under a clock of the bench.

What always holds: an event is told to the policy not before its time; every decision is the policy's; what a task really
takes is known here and told only by its end. Times are whole microseconds.
"""

import heapq
import json
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from bench.scheduling.contract import Decisions
from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.feed import ArrayBatch
from taskquorum_server.scheduling.policy import Policy

SECOND_US = 1_000_000
READY, ENDED = 0, 1
"""Kinds of events; a set may have further ones, see `Engine.happens`."""
_TURNS_MAX = 100_000
"""Slices at one moment; more than that is a policy that does not stop."""


@dataclass(slots=True)
class Task:
    """One task. `run_us` is what it really takes on an agent of speed 1, known to nobody but the engine."""

    name: int | str
    klass: int
    ready_us: int
    run_us: int
    priority: int = 0
    tenant: int = 0
    unit: int = 0
    """Its graph, 0 for none."""
    position: int = 0
    expected_us: int = 0
    """What its submitter says it takes, 0 for nothing."""
    size: int = 0
    """Size of its input, told when it becomes ready; 0 for nothing."""
    children: list[int] = field(default_factory=list)
    waits_for: int = 0
    """Parents that have not ended: it is ready with the last one."""
    agent: int = -1
    start_us: int = -1
    end_us: int = -1
    bound_us: int = 0
    """What the policy predicted at its start that nine of ten do not exceed."""


@dataclass
class Told(ArrayBatch):
    """A batch of deltas, filled by the engine and read by the policy (`feed.Batch`)."""

    reset: bool = False
    leader: bool = True
    term: int = 1
    cluster_us: int = 0
    classes: bytes = b""
    agents: bytes = b""
    graphs: bytes = b""
    wall_us: int = 0
    limits: bytes = b""
    gangs: bytes = b""
    excluded: bytes = b""
    heartbeat_ms: int = 0
    idempotent: bool = False
    """Of all its tasks."""
    progress: list[tuple[int, int, int]] = field(default_factory=list)
    """(number, basis points, flags) of what attempts report"""
    rows: list[tuple[int, ...]] = field(default_factory=list)
    """(op, number, klass, agent, priority, tenant, ready_us, run_us, unit, position, expected_us, size)"""

    graphs_ended = load_agent = share_tenant = share_weight = load_age_ms = np.zeros(0, np.uint32)
    load_bp = weights = np.zeros(0, np.uint16)

    def seal(self) -> None:
        """Makes the columns of the rows."""
        told = np.array(self.progress, np.int64).reshape(-1, 3)
        self.progress_task = np.stack([np.zeros(len(told), np.uint64), told[:, 0].astype(np.uint64)], axis=1).ravel()
        self.progress_bp = told[:, 1].astype(np.uint16)
        self.progress_flags = told[:, 2].astype(np.uint8)
        rows = np.array(self.rows, np.int64).reshape(-1, 12)
        n = len(rows)
        ids = np.zeros((n, 2), np.uint64)
        ids[:, 1] = rows[:, 1]
        self.task = ids.ravel()
        self.op = rows[:, 0].astype(np.uint8)
        self.epoch = np.zeros(n, np.uint32)
        self.klass = rows[:, 2].astype(np.uint32)
        self.agent = rows[:, 3].astype(np.uint32)
        self.priority = rows[:, 4].astype(np.int32)
        self.tenant = rows[:, 5].astype(np.uint32)
        self.order = rows[:, 1].astype(np.uint64)
        self.ready_us = rows[:, 6].astype(np.uint64)
        self.run_us = rows[:, 7].astype(np.uint64)
        self.success = np.ones(n, np.uint8)
        self.quality_bp = np.full(n, -1, np.int16)
        self.unit = rows[:, 8].astype(np.uint32)
        self.position = rows[:, 9].astype(np.uint32)
        self.expected_us = rows[:, 10].astype(np.uint64)
        self.limit = self.gang = np.zeros(n, np.uint32)
        self.flags = np.full(n, col.IDEMPOTENT if self.idempotent else 0, np.uint8)
        self.deadline_us = np.zeros(n, np.uint64)
        self.size_hint = rows[:, 11].astype(np.uint64)


def agent_told(number: int, slots: int = 1, **told: Any) -> dict[str, Any]:
    """An agent as the feed tells it."""
    return {
        "agent": number, "agent_id": f"a{number:06}", "agent_epoch": 1, "node_id": "n", "placeable": True,
        "resources": [["slots", slots]], **told,
    }  # fmt: skip


def class_told(number: int, slots: int = 1, **told: Any) -> dict[str, Any]:
    """A requirement class as the feed tells it."""
    return {"klass": number, "task_type": f"t{number}", "resources": [["slots", slots]], **told}


class Engine:
    """One run of a policy over tasks. `runs_us` tells how long a task really takes on an agent when it starts at a moment;
    `started` is told of every start and answers with tasks that become ready then. A task starts `delay_us` after its
    placement."""

    def __init__(
        self, policy: Policy, agents: Sequence[dict[str, Any]], classes: Sequence[dict[str, Any]], tasks: Sequence[Task],
        runs_us: Callable[[Task, int, int], int] | None = None, started: Callable[[Task, int], list[Task]] | None = None,
        graphs: Sequence[dict[str, Any]] = (), delay_us: int = 0, idempotent: bool = False,
    ) -> None:  # fmt: skip
        self.policy = policy
        self.tasks = list(tasks)
        self._started = started
        self._delay_us = delay_us
        self.decide_ms: list[float] = []
        self._runs_us = runs_us or (lambda task, agent, now: task.run_us)
        self._idempotent = idempotent
        self._told = Told(
            reset=True, idempotent=idempotent, agents=json.dumps(agents).encode(), classes=json.dumps(classes).encode()
        )
        self._told.graphs = json.dumps(list(graphs)).encode()
        self._events = [(task.ready_us, number, READY) for number, task in enumerate(tasks) if task.waits_for == 0]
        heapq.heapify(self._events)

    def run(self, until_us: int | None = None) -> None:
        """Runs to the last end (or until a moment). Raises RuntimeError when tasks are left that nobody can take."""
        events, tasks = self._events, self.tasks
        while events and (until_us is None or events[0][0] <= until_us):
            now = events[0][0]
            while events and events[0][0] == now:
                _, number, kind = heapq.heappop(events)
                if kind == READY:
                    self._ready(number, now)
                elif kind == ENDED:
                    self._end(number, now)
                else:
                    self.happens(kind, number, now)
            self._turn(now)
        left = sum(task.end_us < 0 for task in tasks)
        if left and until_us is None:
            raise RuntimeError(f"{left} of {len(tasks)} tasks were never placed")

    def happens(self, kind: int, number: int, now: int) -> None:
        """An event of a set's own kind."""
        raise NotImplementedError(f"event {kind}")

    def begins(self, number: int, agent: int, now: int) -> None:
        """The policy places a task."""
        self._starts(number, agent, now + self._delay_us)
        task = self.tasks[number]
        for more in self._started(task, now) if self._started else ():
            heapq.heappush(self._events, (more.ready_us, len(self.tasks), READY))
            self.tasks.append(more)

    def _starts(self, number: int, agent: int, at: int) -> None:
        task = self.tasks[number]
        task.agent, task.start_us = agent, at
        task.end_us = at + self._runs_us(task, agent, at)
        heapq.heappush(self._events, (task.end_us, number, ENDED))

    def _ready(self, number: int, now: int) -> None:
        task = self.tasks[number]
        task.ready_us = now
        self._told.rows.append((
            col.OP_READY, number, task.klass, 0, task.priority, task.tenant, now, 0, task.unit, task.position, task.expected_us,
            task.size,
        ))  # fmt: skip

    def _end(self, number: int, now: int) -> None:
        task = self.tasks[number]
        self._told.rows.append((col.OP_FREED, number, 0, task.agent, 0, 0, 0, max(1, now - task.start_us), 0, 0, 0, 0))
        for child in task.children:
            self.tasks[child].waits_for -= 1
            if self.tasks[child].waits_for == 0:
                self._ready(child, now)

    def _turn(self, now: int) -> None:
        told, self._told = self._told, Told(idempotent=self._idempotent)
        told.cluster_us = now
        told.seal()
        began = time.perf_counter()
        self.policy.apply(told, now)
        for _ in range(_TURNS_MAX):
            decisions = self.policy.decide(now)
            if decisions is None:
                break
            numbers = np.frombuffer(decisions.task_ids, np.uint64)[1::2].tolist()
            agents = np.frombuffer(decisions.agents, np.uint32).tolist()
            bounds = self.policy.view.tasks.bound[decisions.rows].tolist()
            for number, agent, bound in zip(numbers, agents, bounds, strict=True):
                self.tasks[number].bound_us = bound
                self.begins(number, agent, now)
        else:
            raise RuntimeError("the policy decides without end")
        self.decide_ms.append((time.perf_counter() - began) * 1000)

    def write(self, decisions: Decisions, instance: str, policy: str, **more: Any) -> None:
        """Writes what was decided, in order of the starts."""
        if not decisions.wanted:
            return
        for task in sorted((task for task in self.tasks if task.start_us >= 0), key=lambda task: task.start_us):
            start, end = task.start_us / SECOND_US, task.end_us / SECOND_US
            bound = task.bound_us / SECOND_US
            decisions.write(instance, policy, start, task.name, task.agent, start=start, end=end, bound_q90=bound, **more)


def waits_s(tasks: Iterable[Task]) -> np.ndarray:
    """Seconds each task waited, f64[n]."""
    return np.array([(task.start_us - task.ready_us) / SECOND_US for task in tasks])

"""A discrete-event simulator that drives the production scheduling policy without a node or a log.

The policy never sees an event before its time, and it makes every decision. Only the engine knows a task's real duration, which
the policy learns when the task finishes. Times are whole microseconds.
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
"""The built-in kinds of events. A benchmark can add its own (see `Engine.happens`)."""
_TURNS_MAX = 100_000
"""Maximum number of `decide` calls at one simulated time. More would mean that the policy is stuck in a loop."""


@dataclass(slots=True)
class Task:
    """A simulated task. `run_us` is its real duration on an agent of speed 1, which the policy cannot see."""

    name: int | str
    klass: int
    ready_us: int
    run_us: int
    priority: int = 0
    tenant: int = 0
    unit: int = 0
    """The number of the task's graph, or 0 if it is not in a graph."""
    position: int = 0
    expected_us: int = 0
    """The submitter's estimate of the duration, or 0 if there is none."""
    size: int = 0
    """Size of the task's input, or 0 if it is unknown. The policy receives it when the task becomes ready."""
    children: list[int] = field(default_factory=list)
    waits_for: int = 0
    """Number of unfinished parents. The task becomes ready when this reaches 0."""
    agent: int = -1
    start_us: int = -1
    end_us: int = -1
    bound_us: int = 0
    """The policy's prediction of the duration's 90th percentile, made when the task started."""


@dataclass
class Told(ArrayBatch):
    """A batch of changes that the engine fills and the policy reads (`feed.Batch`)."""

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
    """Whether all tasks in the batch are idempotent."""
    progress: list[tuple[int, int, int]] = field(default_factory=list)
    """Progress reports of attempts, as (task number, basis points, flags)."""
    rows: list[tuple[int, ...]] = field(default_factory=list)
    """Task changes, as (op, number, klass, agent, priority, tenant, ready_us, run_us, unit, position, expected_us, size)."""

    graphs_ended = load_agent = share_tenant = share_weight = load_age_ms = np.zeros(0, np.uint32)
    load_bp = weights = np.zeros(0, np.uint16)

    def seal(self) -> None:
        """Converts the rows into the column arrays that the policy reads."""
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
    """Describes an agent in the format of the policy's feed."""
    return {
        "agent": number, "agent_id": f"a{number:06}", "agent_epoch": 1, "node_id": "n", "placeable": True,
        "resources": [["slots", slots]], **told,
    }  # fmt: skip


def class_told(number: int, slots: int = 1, **told: Any) -> dict[str, Any]:
    """Describes a requirement class in the format of the policy's feed."""
    return {"klass": number, "task_type": f"t{number}", "resources": [["slots", slots]], **told}


class Engine:
    """Simulates one run of a policy over a list of tasks.

    Args:
        runs_us: Takes a task, an agent and the start time, and returns the task's real duration.
        started: Called at every start. It returns any new tasks to add.
        delay_us: Delay from a task's placement until it starts.
    """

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
        """Runs until all tasks finish, or until `until_us`. Raises RuntimeError if some tasks can never be placed."""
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
        """Handles an event of a custom kind. Subclasses override this."""
        raise NotImplementedError(f"event {kind}")

    def begins(self, number: int, agent: int, now: int) -> None:
        """Starts a task that the policy has placed on an agent."""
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
            raise RuntimeError(f"the policy was still placing tasks after {_TURNS_MAX} decisions at one time, which is a bug")
        self.decide_ms.append((time.perf_counter() - began) * 1000)

    def write(self, decisions: Decisions, instance: str, policy: str, **more: Any) -> None:
        """Writes the placement decisions, ordered by start time."""
        if not decisions.wanted:
            return
        for task in sorted((task for task in self.tasks if task.start_us >= 0), key=lambda task: task.start_us):
            start, end = task.start_us / SECOND_US, task.end_us / SECOND_US
            bound = task.bound_us / SECOND_US
            decisions.write(instance, policy, start, task.name, task.agent, start=start, end=end, bound_q90=bound, **more)


def waits_s(tasks: Iterable[Task]) -> np.ndarray:
    """Returns each task's wait in seconds, as f64[n]."""
    return np.array([(task.start_us - task.ready_us) / SECOND_US for task in tasks])

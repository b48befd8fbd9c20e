"""The `kernels` benchmark times placement decisions with 1,000 agents and 32 capability dimensions (target P5).

Every case goes through the policy object. The timer covers all `decide` calls, but not the delivery of agents, classes and tasks.
"""

import json
import time
from dataclasses import dataclass

import numpy as np

from bench.scheduling.contract import Report, Request
from bench.scheduling.engine import Told, agent_told, class_told
from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.policy import Policy

SEEDS = tuple(range(10))
AGENTS, SLOTS, DIMENSIONS = 1000, 20, 32


@dataclass(frozen=True)
class Case:
    """A case in which `tasks` tasks of `classes` classes become ready at once. With `known`, the classes are already scored."""

    tasks: int
    classes: int
    known: bool
    p50_ms: float
    p95_ms: float


CASES = {
    "10,000 tasks, a class each": Case(10_000, 10_000, False, 12.0, 25.0),
    "10,000 tasks, 64 classes": Case(10_000, 64, False, 4.0, 6.0),
    "100 new tasks, 64 classes": Case(100, 64, True, 0.25, 0.5),
}


def _capabilities(levels: list[int]) -> list[list[object]]:
    return [[f"d{at}", level] for at, level in enumerate(levels)]


def start(seed: int, classes: int) -> Policy:
    """Returns a policy that knows all agents and classes. Each class has a weight for every dimension."""
    rng = np.random.default_rng(seed)
    levels = rng.integers(0, k.SCALE + 1, (AGENTS, DIMENSIONS)).tolist()
    weights = rng.integers(1, 1000, (classes, DIMENSIONS)).tolist()
    agents = [
        agent_told(number, slots=SLOTS, capabilities=_capabilities(row), node_id=f"n{number % 16}")
        for number, row in enumerate(levels)
    ]
    asked = [
        class_told(number, task_type="t", capabilities=[[f"d{at}", 0, weight] for at, weight in enumerate(row)])
        for number, row in enumerate(weights)
    ]
    policy = Policy()
    _apply(policy, Told(reset=True, agents=json.dumps(agents).encode(), classes=json.dumps(asked).encode()))
    return policy


def _apply(policy: Policy, told: Told) -> None:
    told.seal()
    policy.apply(told, 0)


def decide_all(policy: Policy, first: int, tasks: int, classes: int) -> tuple[int, float, float]:
    """Makes tasks ready and places them. Returns the number placed, and the decisions' wall and CPU times in milliseconds."""
    told = Told()
    told.rows = [(col.OP_READY, first + i, i % classes, 0, 0, 0, 0, 0, 0, 0, 0, 0) for i in range(tasks)]
    _apply(policy, told)
    placed = 0
    began, worked = time.perf_counter(), time.thread_time()
    while (decisions := policy.decide(0)) is not None:
        placed += len(decisions)
    return placed, (time.perf_counter() - began) * 1000, (time.thread_time() - worked) * 1000


def run(request: Request) -> Report:
    """Runs each case with the requested seeds, or ten by default."""
    seeds = request.seeds or SEEDS
    report = Report("kernels", seeds)
    decide_all(start(0, 2), 0, 4, 2)
    for name, case in CASES.items():
        times_ms, worked_ms = [], []
        for seed in seeds:
            policy = start(seed, case.classes)
            if case.known:
                decide_all(policy, case.tasks, case.classes, case.classes)
            placed, took_ms, at_work_ms = decide_all(policy, 0, case.tasks, case.classes)
            cell = policy.view.queue.cell
            times_ms.append(took_ms)
            worked_ms.append(at_work_ms)
            metric = {"match_rows_asked": int(cell[col.MATCH_ASKED]), "match_rows_made": int(cell[col.MATCH_MADE])}
            report.row(name, "ours", seed=seed, feasible=placed == case.tasks, value=took_ms, metric=metric, decide_ms=[took_ms])
        report.group(f"{name} ms", times_ms)
        report.group(f"{name} ms of processor time", worked_ms)
        p50, p95 = np.percentile(times_ms, [50, 95])
        report.mark("P5", f"{name}, p50 ms", float(p50), case.p50_ms)
        report.mark("P5", f"{name}, p95 ms", float(p95), case.p95_ms)
    return report

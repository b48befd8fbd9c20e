"""Set `match`: who goes where at the highest total score, against the optimum and against taking the best agent in turn; mark Q5.

Capabilities and needs are generated; a score is the weighted mean of an agent's levels, as the policy scores it. The optimum is
scipy's assignment over single tasks and single slots.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from bench.scheduling.contract import Report, Request
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.kernels.flow_kernels import assign

SEEDS = tuple(range(200))
DIMENSIONS = 16
PRUNED_MIN = 0.99
GREEDY_MAX = 0.95
WORK = 1 << 40


@dataclass(frozen=True)
class Batch:
    """`count` i64[k] tasks of each class, `slots` i64[m] of each agent, `score` i64[k, m] in basis points."""

    count: NDArray[np.int64]
    slots: NDArray[np.int64]
    score: NDArray[np.int64]


def capable(rng: np.random.Generator, classes: int, agents: int, tasks: int) -> Batch:
    """Agents with levels in every dimension, classes that ask for one to four of them; as many slots as tasks."""
    level = rng.integers(0, k.SCALE + 1, (agents, DIMENSIONS))
    weight = np.zeros((classes, DIMENSIONS), np.int64)
    for row in weight:
        row[rng.choice(DIMENSIONS, rng.integers(1, 5), replace=False)] = rng.integers(1, 10)
    score = weight @ level.T // weight.sum(axis=1)[:, None] // k.QUANTUM * k.QUANTUM
    return Batch(_spread(tasks, classes), _spread(tasks, agents), score)


def contended(rng: np.random.Generator, classes: int, agents: int, tasks: int) -> Batch:
    """Half of the agents can do everything, the others only what the first half of the classes asks for, a little worse. Who
    takes the best agent in turn leaves the second half of the classes with agents that cannot help them."""
    able, simple = np.arange(agents) % 2 == 0, np.arange(classes) < classes // 2
    score = np.where(able[None, :], 9000, np.where(simple[:, None], 8500, 1000))
    score = (score + rng.integers(-500, 501, score.shape)) // k.QUANTUM * k.QUANTUM
    return Batch(_spread(tasks, classes), _spread(tasks, agents), score)


def _spread(whole: int, parts: int) -> NDArray[np.int64]:
    """`whole` in `parts` that differ by one at most."""
    return np.diff(np.arange(parts + 1) * whole // parts).astype(np.int64)


SHAPES: dict[str, tuple[Callable[[np.random.Generator, int, int, int], Batch], int, int, int]] = {
    "single 256 x 256": (capable, 256, 256, 256),
    "classes 1000 x 250": (capable, 64, 250, 1000),
    "pruned 1000 x 1000": (capable, 1000, 1000, 1000),
    "contended 1000 x 1000": (contended, 1000, 1000, 1000),
}
"""Generator, classes, agents and tasks; beyond FLOW_CLASSES classes arcs are pruned."""


def ours(batch: Batch) -> tuple[int, int]:
    """Total score, and how many tasks were left out."""
    agents = batch.slots.size
    held = np.zeros((agents, min(batch.count.size, int(batch.slots.max()))), np.int64)
    amount, kinds = np.zeros_like(held), np.zeros(agents, np.int64)
    left_out = assign(k.SCALE - batch.score, batch.count, batch.slots, np.zeros(agents, np.int64), WORK, held, amount, kinds)
    total = 0
    for at in range(held.shape[1]):
        some = kinds > at
        total += int((amount[some, at] * batch.score[held[some, at], np.flatnonzero(some)]).sum())
    return total, left_out


def in_turn(batch: Batch) -> int:
    """Total score when each task takes the best agent that has a slot."""
    left = batch.slots.copy()
    total = 0
    for klass in np.repeat(np.arange(batch.count.size), batch.count):
        scores = np.where(left > 0, batch.score[klass], -1)
        agent = int(scores.argmax())
        left[agent] -= 1
        total += int(scores[agent])
    return total


def optimum(batch: Batch) -> int:
    """The highest total score there is."""
    # A tool of development, needed by nothing else here.
    from scipy.optimize import linear_sum_assignment

    whole = np.repeat(np.repeat(batch.score, batch.count, axis=0), batch.slots, axis=1)
    return int(whole[linear_sum_assignment(whole, maximize=True)].sum())


def run(request: Request) -> Report:
    """Two hundred seeds of each shape, or those asked for."""
    seeds = request.seeds or SEEDS
    report = Report("match", seeds)
    ours(capable(np.random.default_rng(0), 8, 8, 8))
    for shape, (made, classes, agents, tasks) in SHAPES.items():
        found: dict[str, list[float]] = {"ours": [], "greedy": []}
        times_ms: list[float] = []
        missing = 0
        for seed in seeds:
            batch = made(np.random.default_rng([seed, classes]), classes, agents, tasks)
            best = optimum(batch)
            began = time.perf_counter()
            total, left_out = ours(batch)
            times_ms.append((time.perf_counter() - began) * 1000)
            missing += left_out
            for policy, value in (("ours", total), ("greedy", in_turn(batch))):
                found[policy].append(value / best)
                report.row(
                    shape, policy, seed=seed, feasible=policy != "ours" or left_out == 0, value=value, bound=best,
                    metric={"share_of_optimum": value / best}, decide_ms=times_ms[-1:] if policy == "ours" else (),
                )  # fmt: skip
        for policy, shares in found.items():
            report.group(f"{shape} {policy} / optimum", shares)
        report.group(f"{shape} ms", times_ms)
        limit = PRUNED_MIN if classes > k.FLOW_CLASSES else 1.0
        report.mark("Q5", f"{shape} / optimum, worst seed", min(found["ours"]), limit, at_least=True)
        report.mark("Q5", f"{shape} left out", missing, 0)
        if made is contended:
            report.mark("Q5", f"{shape} in turn / optimum (the set is contended)", max(found["greedy"]), GREEDY_MAX)
    return report

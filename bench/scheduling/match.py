"""The `match` benchmark compares the total score of our assignments with the optimum and with a greedy baseline (target Q5).

Capabilities and requirements are generated. As in the policy, a score is the weighted mean of an agent's levels. The optimum
comes from scipy's assignment solver on individual tasks and slots.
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
    """An assignment problem with k task classes and m agents.

    `count` (i64[k]) is the number of tasks per class, `slots` (i64[m]) the slots per agent, and `score` (i64[k, m]) is in basis
    points.
    """

    count: NDArray[np.int64]
    slots: NDArray[np.int64]
    score: NDArray[np.int64]


def capable(rng: np.random.Generator, classes: int, agents: int, tasks: int) -> Batch:
    """Generates agents with a level in every dimension, and classes that need one to four dimensions. Slots equal tasks."""
    level = rng.integers(0, k.SCALE + 1, (agents, DIMENSIONS))
    weight = np.zeros((classes, DIMENSIONS), np.int64)
    for row in weight:
        row[rng.choice(DIMENSIONS, rng.integers(1, 5), replace=False)] = rng.integers(1, 10)
    score = weight @ level.T // weight.sum(axis=1)[:, None] // k.QUANTUM * k.QUANTUM
    return Batch(_spread(tasks, classes), _spread(tasks, agents), score)


def contended(rng: np.random.Generator, classes: int, agents: int, tasks: int) -> Batch:
    """Generates a problem on which greedy assignment does badly.

    Half of the agents are good at everything. The others are slightly worse at the first half of the classes, and useless for the
    rest. A greedy scheduler gives the good agents to the first half, which leaves only useless agents for the second half.
    """
    able, simple = np.arange(agents) % 2 == 0, np.arange(classes) < classes // 2
    score = np.where(able[None, :], 9000, np.where(simple[:, None], 8500, 1000))
    score = (score + rng.integers(-500, 501, score.shape)) // k.QUANTUM * k.QUANTUM
    return Batch(_spread(tasks, classes), _spread(tasks, agents), score)


def _spread(whole: int, parts: int) -> NDArray[np.int64]:
    """Splits `whole` into `parts` integers that differ by at most one."""
    return np.diff(np.arange(parts + 1) * whole // parts).astype(np.int64)


SHAPES: dict[str, tuple[Callable[[np.random.Generator, int, int, int], Batch], int, int, int]] = {
    "single 256 x 256": (capable, 256, 256, 256),
    "classes 1000 x 250": (capable, 64, 250, 1000),
    "pruned 1000 x 1000": (capable, 1000, 1000, 1000),
    "contended 1000 x 1000": (contended, 1000, 1000, 1000),
}
"""Each shape is (generator, classes, agents, tasks). With more than FLOW_CLASSES classes, the solver prunes arcs."""


def ours(batch: Batch) -> tuple[int, int]:
    """Runs our assignment kernel, and returns the total score and the number of unassigned tasks."""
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
    """Returns the total score if each task in turn takes the best agent that has a free slot."""
    left = batch.slots.copy()
    total = 0
    for klass in np.repeat(np.arange(batch.count.size), batch.count):
        scores = np.where(left > 0, batch.score[klass], -1)
        agent = int(scores.argmax())
        left[agent] -= 1
        total += int(scores[agent])
    return total


def optimum(batch: Batch) -> int:
    """Returns the highest possible total score."""
    # scipy is a development dependency that only this function needs.
    from scipy.optimize import linear_sum_assignment

    whole = np.repeat(np.repeat(batch.score, batch.count, axis=0), batch.slots, axis=1)
    return int(whole[linear_sum_assignment(whole, maximize=True)].sum())


def run(request: Request) -> Report:
    """Runs each shape with the requested seeds, or 200 by default."""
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

"""The `bind` benchmark compares late binding with a central queue and with per-agent queues (target Q6).

Arrivals are Poisson, and service times are lognormal with a mean of 1 s. There are 64 agents with one slot at a load of 0.9. The
first tenth of the tasks is excluded as warm-up.
"""

import numpy as np
from numpy.typing import NDArray

from bench.scheduling.ahead import Away
from bench.scheduling.central import bound_waits_s, central_waits_s
from bench.scheduling.contract import Report, Request
from bench.scheduling.engine import SECOND_US, Engine, Task, agent_told, class_told, waits_s
from taskquorum_server.scheduling.policy import Policy

AGENTS = 64
LOAD = 0.9
SIGMA = 1.5
TASKS = 60_000
DROPPED = 0.1
SEEDS = tuple(range(40))
TIMES_MAX = 1.05
DELAY_S = 0.02
"""Delay from a decision until the task starts. The slot is idle during this time."""
DELAYED_TIMES_MAX = 1.3


def load(seed: int) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Generates arrival and service times in µs, as i64[60,000]."""
    rng = np.random.default_rng(seed)
    arrival = np.cumsum(rng.exponential(1.0 / (LOAD * AGENTS), TASKS))
    service = rng.lognormal(-SIGMA * SIGMA / 2, SIGMA, TASKS)
    return (arrival * SECOND_US).astype(np.int64), np.maximum(1, service * SECOND_US).astype(np.int64)


def ours(arrival: NDArray[np.int64], service: NDArray[np.int64]) -> Engine:
    """Runs the production policy on one trace."""
    engine = Engine(Policy(), [agent_told(number) for number in range(AGENTS)], [class_told(0)], _tasks(arrival, service))
    engine.run()
    return engine


def away(arrival: NDArray[np.int64], service: NDArray[np.int64]) -> Away:
    """Runs the production policy with agents that are DELAY_S away and may prefetch one task."""
    agents = [agent_told(number, prefetch=1) for number in range(AGENTS)]
    engine = Away(Policy(), agents, [class_told(0)], _tasks(arrival, service), delay_us=int(DELAY_S * SECOND_US), idempotent=True)
    engine.run()
    return engine


def _tasks(arrival: NDArray[np.int64], service: NDArray[np.int64]) -> list[Task]:
    return [Task(i, 0, when, takes) for i, (when, takes) in enumerate(zip(arrival.tolist(), service.tolist(), strict=True))]


def run(request: Request) -> Report:
    """Runs the requested seeds, or forty by default."""
    seeds = request.seeds or SEEDS
    report = Report("bind", seeds)
    means: dict[str, list[float]] = {"ours": [], "fifo": [], "jsq": [], "random": [], "ours delayed": [], "fifo delayed": []}
    for seed in seeds:
        arrival, service = load(seed)
        engine, delayed = ours(arrival, service), away(arrival, service)
        delay_us = int(DELAY_S * SECOND_US)
        rng = np.random.default_rng([seed, 1])
        waits = {
            "ours": waits_s(engine.tasks),
            "fifo": central_waits_s(arrival, service, AGENTS),
            "jsq": bound_waits_s(arrival, service, AGENTS, rng, AGENTS),
            "random": bound_waits_s(arrival, service, AGENTS, rng, 1),
            "ours delayed": waits_s(delayed.tasks),
            "fifo delayed": central_waits_s(arrival, service + delay_us, AGENTS) + DELAY_S,
        }
        for name, found in waits.items():
            kept = found[int(DROPPED * TASKS) :]
            means[name].append(float(kept.mean()))
            metric = {"mean_wait": means[name][-1], "p99_wait": float(np.percentile(kept, 99)), "offered_load": LOAD}
            decide_ms = engine.decide_ms if name == "ours" else ()
            policy, _, variant = name.partition(" ")
            report.row(
                "lognormal",
                policy,
                variant=variant,
                seed=seed,
                feasible=True,
                value=means[name][-1],
                metric=metric,
                decide_ms=decide_ms,
            )
        engine.write(request.decisions, "lognormal", "ours", seed=seed)
    for policy, found in means.items():
        report.group(f"{policy} mean wait / service", found)
    report.mark("Q6", "mean wait / central FIFO's", sum(means["ours"]) / sum(means["fifo"]), TIMES_MAX)
    late = sum(means["ours delayed"])
    report.mark("Q6", "mean wait with a dispatch delay / central FIFO's without", late / sum(means["fifo"]), DELAYED_TIMES_MAX)
    report.group("ours / central FIFO, both with the delay", [late / sum(means["fifo delayed"])])
    return report

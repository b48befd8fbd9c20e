"""Set `openb`: pods of a GPU cluster arrive one by one and are placed or refused for ever; mark Q3.

Nothing ends, nobody looks ahead. What counts is how much of all GPU capacity is allocated when the pods that came ask for 100 %
and for 130 % of it. Published values: Weng et al., Beware of Fragmentation, USENIX ATC 2023.
"""

import csv
import json
import time
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from bench.scheduling.contract import BadInput, Decisions, Report, Request
from bench.scheduling.engine import SECOND_US, Told, agent_told, class_told
from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.policy import Policy

NODES = "openb_node_list_gpu_node.csv"
PODS = "openb_pod_list_"
PUBLISHED = "published_gpu_allocation.csv"
GPU = 1000
"""Thousandths of one GPU."""
SEEDS = tuple(range(42, 52))
BASELINE_SEEDS = 1
"""Baselines run on the first seed only: their spread is a fraction of their distance."""
STEPS = (100, 130)
"""Demand in per cent of the GPU capacity at which the allocation is read."""
MEAN_MIN = {100: 0.1, 130: 0.2}
WORST_MIN = -1.0
SPEC_SHARE = 0.33
"""Share of GPU pods that ask for one or two models, in the generated variant."""
_NO_SLOTS = 1 << 40
"""Nodes have no slots: one pod more is no load."""


@dataclass(frozen=True)
class Pod:
    """What a pod asks for: CPU in thousandths, memory in MiB, GPUs in thousandths, and the models that will do."""

    cpu: int
    memory: int
    gpu: int
    models: str = ""


@dataclass
class Cluster:
    """The nodes as the feed tells them, and the GPU capacity of all in thousandths."""

    agents: list[dict[str, object]]
    capacity: int
    models: Counter[str]


@dataclass
class Outcome:
    """One run: per cent of the capacity allocated at each of STEPS, and the time of each decision."""

    allocated: dict[int, float] = field(default_factory=dict)
    decide_ms: list[float] = field(default_factory=list)


def _rows(path: Path, wanted: tuple[str, ...]) -> list[tuple[int, dict[str, str]]]:
    """(line, cells) of a table. Raises BadInput when a column is missing."""
    with path.open(encoding="utf-8", newline="") as file:
        table = csv.DictReader(file)
        missing = [name for name in wanted if name not in (table.fieldnames or ())]
        if missing:
            raise BadInput(path, 1, f"column {missing[0]} is missing")
        return [(table.line_num, row) for row in table]


def read_nodes(path: Path) -> Cluster:
    """The nodes of a cluster. Raises BadInput."""
    cluster = Cluster([], 0, Counter())
    for line, row in _rows(path, ("sn", "cpu_milli", "memory_mib", "gpu", "model")):
        try:
            cpu, memory, gpus = (int(row[name]) for name in ("cpu_milli", "memory_mib", "gpu"))
        except (TypeError, ValueError):
            raise BadInput(path, line, "cpu_milli, memory_mib and gpu must be whole numbers") from None
        resources = [["slots", _NO_SLOTS], ["cpu_milli", cpu], ["memory_mb", memory]]
        if gpus > 0:
            resources += [["gpu_milli", gpus * GPU], ["gpu_milli/device", GPU]]
        labels = [["gpu_model", row["model"]]] if row["model"] else []
        cluster.agents.append(agent_told(len(cluster.agents), resources=resources, labels=labels))
        cluster.capacity += gpus * GPU
        cluster.models[row["model"]] += gpus
    if cluster.capacity == 0:
        raise BadInput(path, None, "no GPUs")
    return cluster


def read_pods(path: Path) -> list[Pod]:
    """The pods of a workload. Raises BadInput."""
    pods = []
    for line, row in _rows(path, ("name", "cpu_milli", "memory_mib", "num_gpu", "gpu_milli")):
        try:
            cpu, memory, gpus, part = (int(row[name] or 0) for name in ("cpu_milli", "memory_mib", "num_gpu", "gpu_milli"))
        except (TypeError, ValueError):
            raise BadInput(path, line, "cpu_milli, memory_mib, num_gpu and gpu_milli must be whole numbers") from None
        gpu = part if gpus == 1 else gpus * GPU
        pods.append(Pod(cpu, memory, gpu, (row.get("gpu_spec") or "") if gpus > 0 else ""))
    if not any(pod.gpu for pod in pods):
        raise BadInput(path, None, "no pod asks for a GPU")
    return pods


def arrivals(gpu: NDArray[np.int64], capacity: int, seed: int) -> NDArray[np.int64]:
    """Which pod arrives when: every pod once, then any again until 130 % are asked for, shuffled."""
    rng = np.random.default_rng(seed)
    order = list(rng.permutation(gpu.size))
    demand = int(gpu.sum())
    while demand < 1.3 * capacity:
        order.append(rng.integers(gpu.size))
        demand += int(gpu[order[-1]])
    rng.shuffle(order)
    return np.array(order, np.int64)


def with_models(pods: list[Pod], models: Counter[str], seed: int = 0) -> list[Pod]:
    """The same pods, but a third of those with GPUs ask for one or two models, frequent ones more often."""
    rng = np.random.default_rng(seed)
    names = sorted(models)
    weight = np.array([models[name] for name in names], float)
    made = []
    for pod in pods:
        if pod.gpu and rng.random() < SPEC_SHARE:
            chosen = rng.choice(names, rng.integers(1, 3), replace=False, p=weight / weight.sum())
            pod = Pod(pod.cpu, pod.memory, pod.gpu, "|".join(chosen))
        made.append(pod)
    return made


def _asked(number: int, pod: Pod, seen: int) -> dict[str, object]:
    """The requirement class of a pod."""
    resources = [["slots", 1], ["cpu_milli", pod.cpu], ["memory_mb", pod.memory], ["gpu_milli", pod.gpu]]
    labels = [["gpu_model", pod.models]] if pod.models else []
    return class_told(number, task_type="pod", resources=resources, labels=labels, seen=seen)


def simulate(
    cluster: Cluster, pods: list[Pod], order: NDArray[np.int64], policy: str, decisions: Decisions, instance: str, seed: int
) -> Outcome:
    """One run. `greedy` takes the tightest fit, `random` any node: the policy that serves, with its score taken away."""
    mix = Counter(pods)
    klass = {pod: number for number, pod in enumerate(mix)}
    serving = Policy(moves=False)
    rng = np.random.default_rng(seed)
    if policy != "ours":
        serving.view.weights[:] = 0
    if policy == "random":
        serving.view.weights[k.LOAD] = k.SCALE
    told = Told(
        reset=True, agents=json.dumps(cluster.agents).encode(),
        classes=json.dumps([_asked(klass[pod], pod, count) for pod, count in mix.items()]).encode(),
    )  # fmt: skip
    outcome = Outcome()
    demand = allocated = 0
    everyone = np.arange(len(cluster.agents), dtype=np.uint32)
    for number, which in enumerate(order.tolist()):
        pod, now = pods[which], number * SECOND_US
        told.rows.append((col.OP_READY, number, klass[pod], 0, 0, 0, now, 0, 0, 0, 0, 0))
        if policy == "random":
            load = np.zeros((len(cluster.agents), 3), np.uint16)
            load[:, 2] = rng.integers(0, k.SCALE, len(load))
            told.load_agent, told.load_bp, told.load_age_ms = everyone, load.ravel(), np.zeros_like(everyone)
        told.seal()
        began = time.perf_counter()
        serving.apply(told, now)
        placed = serving.decide(now)
        outcome.decide_ms.append((time.perf_counter() - began) * 1000)
        told = Told()
        agent = gpus = None
        if placed is None:
            told.rows.append((col.OP_GONE, number, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0))
        else:
            agent = int(np.frombuffer(placed.agents, np.uint32)[0])
            gpus = [at for at in range(k.DEVICES_MAX) if int(placed.devices[0]) >> at & 1]
            allocated += pod.gpu
        decisions.write(instance, policy, number, which, agent, gpus=gpus, seed=seed)
        demand += pod.gpu
        for step in STEPS:
            if step not in outcome.allocated and 100 * demand >= step * cluster.capacity:
                outcome.allocated[step] = 100 * allocated / cluster.capacity
        if len(outcome.allocated) == len(STEPS):
            break
    return outcome


def published(path: Path) -> dict[tuple[str, int], float]:
    """(workload, step) → per cent allocated by FGD; empty without the table."""
    if not path.is_file():
        return {}
    columns = {step: f"mean_gpu_allocated_pct_at_{step}" for step in STEPS}
    found = {}
    for line, row in _rows(path, ("workload", "policy", *columns.values())):
        try:
            if row["policy"] == "FGD":
                found |= {(row["workload"], step): float(row[name]) for step, name in columns.items()}
        except ValueError:
            raise BadInput(path, line, "an allocation is not a number") from None
    return found


def run(request: Request) -> Report:
    """Every workload of the folder, and the first once more with pods that ask for models."""
    seeds = request.seeds or SEEDS
    report = Report("openb", seeds)
    paths = request.files(f"{PODS}*.csv")
    cluster = read_nodes(request.files(NODES)[0])
    known = published(paths[0].parent / PUBLISHED)
    workloads = {path.stem.removeprefix(PODS): read_pods(path) for path in paths}
    first = next(iter(workloads))
    workloads[f"{first}-models"] = with_models(workloads[first], cluster.models)
    better: dict[int, list[float]] = {step: [] for step in STEPS}
    for workload, pods in workloads.items():
        gpu = np.array([pod.gpu for pod in pods], np.int64)
        for policy in ("ours", "greedy", "random"):
            found: dict[int, list[float]] = {step: [] for step in STEPS}
            for seed in seeds if policy == "ours" else seeds[:BASELINE_SEEDS]:
                order = arrivals(gpu, cluster.capacity, seed)
                outcome = simulate(cluster, pods, order, policy, request.decisions, workload, seed)
                for step, value in outcome.allocated.items():
                    found[step].append(value)
                    report.row(
                        workload, policy, variant=f"{step}%", seed=seed, feasible=True, value=value,
                        bound=known.get((workload, step)), metric={"gpu_allocated_pct": value}, decide_ms=outcome.decide_ms,
                    )  # fmt: skip
            if policy == "ours":
                for step in STEPS:
                    if (workload, step) in known:
                        report.group(f"{workload} published allocated % at {step} %", [known[workload, step]])
            for step, values in found.items():
                mean = report.group(f"{workload} {policy} allocated % at {step} %", values)
                if policy == "ours" and mean is not None and (workload, step) in known:
                    better[step].append(mean - known[workload, step])
    for step, differences in better.items():
        mean = float(np.mean(differences)) if differences else None
        report.mark("Q3", f"mean points above FGD at {step} %", mean, MEAN_MIN[step], at_least=True)
        worst = min(differences) if differences else None
        report.mark("Q3", f"worst workload, points above FGD at {step} %", worst, WORST_MIN, at_least=True)
    return report

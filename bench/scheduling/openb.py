"""The `openb` benchmark packs pods into a GPU cluster one by one, placing or permanently rejecting each (target Q3).

No pod ever finishes, and the policy cannot see future pods. The result is the share of GPU capacity that is allocated when total
demand reaches 100 % and 130 % of it. The published values are from Weng et al., "Beware of Fragmentation", USENIX ATC 2023.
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
"""GPU amounts are counted in thousandths, so this is one whole GPU."""
SEEDS = tuple(range(42, 52))
BASELINE_SEEDS = 1
"""Baselines run with the first seed only, because their variation is small compared to their distance from our results."""
STEPS = (100, 130)
"""The levels of demand, as a percentage of GPU capacity, at which the allocation is measured."""
MEAN_MIN = {100: 0.1, 130: 0.2}
WORST_MIN = -1.0
SPEC_SHARE = 0.33
"""Fraction of GPU pods that require specific GPU models, in the generated variant."""
_NO_SLOTS = 1 << 40
"""A slot count so large that the number of pods never limits a node or adds to its load."""


@dataclass(frozen=True)
class Pod:
    """A pod's requests: CPU in thousandths, memory in MiB, GPUs in thousandths, and the acceptable GPU models."""

    cpu: int
    memory: int
    gpu: int
    models: str = ""


@dataclass
class Cluster:
    """The nodes in the format of the policy's feed, and their total GPU capacity in thousandths."""

    agents: list[dict[str, object]]
    capacity: int
    models: Counter[str]


@dataclass
class Outcome:
    """The result of one run: the percentage of capacity allocated at each of STEPS, and the time of each decision."""

    allocated: dict[int, float] = field(default_factory=dict)
    decide_ms: list[float] = field(default_factory=list)


def _rows(path: Path, wanted: tuple[str, ...]) -> list[tuple[int, dict[str, str]]]:
    """Returns the rows of a CSV file as (line number, cells). Raises BadInput if a column is missing."""
    with path.open(encoding="utf-8", newline="") as file:
        table = csv.DictReader(file)
        missing = [name for name in wanted if name not in (table.fieldnames or ())]
        if missing:
            raise BadInput(path, 1, f"column {missing[0]} is missing")
        return [(table.line_num, row) for row in table]


def read_nodes(path: Path) -> Cluster:
    """Reads a cluster's nodes from a CSV file. May raise BadInput."""
    cluster = Cluster([], 0, Counter())
    for line, row in _rows(path, ("sn", "cpu_milli", "memory_mib", "gpu", "model")):
        try:
            cpu, memory, gpus = (int(row[name]) for name in ("cpu_milli", "memory_mib", "gpu"))
        except TypeError, ValueError:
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
    """Reads a workload's pods from a CSV file. May raise BadInput."""
    pods = []
    for line, row in _rows(path, ("name", "cpu_milli", "memory_mib", "num_gpu", "gpu_milli")):
        try:
            cpu, memory, gpus, part = (int(row[name] or 0) for name in ("cpu_milli", "memory_mib", "num_gpu", "gpu_milli"))
        except TypeError, ValueError:
            raise BadInput(path, line, "cpu_milli, memory_mib, num_gpu and gpu_milli must be whole numbers") from None
        gpu = part if gpus == 1 else gpus * GPU
        pods.append(Pod(cpu, memory, gpu, (row.get("gpu_spec") or "") if gpus > 0 else ""))
    if not any(pod.gpu for pod in pods):
        raise BadInput(path, None, "no pod asks for a GPU")
    return pods


def arrivals(gpu: NDArray[np.int64], capacity: int, seed: int) -> NDArray[np.int64]:
    """Returns a random arrival order. It has every pod once, plus random repeats until demand reaches 130 % of capacity."""
    rng = np.random.default_rng(seed)
    order = list(rng.permutation(gpu.size))
    demand = int(gpu.sum())
    while demand < 1.3 * capacity:
        order.append(rng.integers(gpu.size))
        demand += int(gpu[order[-1]])
    rng.shuffle(order)
    return np.array(order, np.int64)


def with_models(pods: list[Pod], models: Counter[str], seed: int = 0) -> list[Pod]:
    """Returns a copy of the pods in which a third of the GPU pods require one or two GPU models, favouring common models."""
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
    """Returns the requirement class of a pod."""
    resources = [["slots", 1], ["cpu_milli", pod.cpu], ["memory_mb", pod.memory], ["gpu_milli", pod.gpu]]
    labels = [["gpu_model", pod.models]] if pod.models else []
    return class_told(number, task_type="pod", resources=resources, labels=labels, seen=seen)


def simulate(
    cluster: Cluster, pods: list[Pod], order: NDArray[np.int64], policy: str, decisions: Decisions, instance: str, seed: int
) -> Outcome:
    """Simulates one run. The baselines disable the policy's score: `greedy` takes the best fit, and `random` any node."""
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
    """Returns the percentage that FGD allocates for each (workload, step). The result is empty if the file does not exist."""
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
    """Runs every workload in the data folder, and the first workload again with pods that require specific GPU models."""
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

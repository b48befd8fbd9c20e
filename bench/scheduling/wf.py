"""The `wf` benchmark schedules real workflows (WfFormat 1.5) on 8 and 32 identical agents, and tests predictions (target Q5).

Data transfers are ignored. Each workflow runs in these variants:

- `fifo` and `random` are the baselines.
- `oracle` is our policy with every duration known.
- `online` is our policy without any estimates. It sees a task's class, parents and input size when the task becomes ready, and
  its duration only when it finishes.
- `classes` is our policy with the true mean duration of each class, which is the most that learning by class could achieve.

The prediction that `online` makes at each start is compared with the task's real duration.
"""

import json
import re
from collections import defaultdict
from pathlib import Path
from typing import Any

import numpy as np

from bench.scheduling.contract import BadInput, Report, Request
from bench.scheduling.dag import Graph, makespan_us, schedule, topological
from bench.scheduling.engine import SECOND_US, Task
from taskquorum_server.scheduling import columns as col
from taskquorum_server.scheduling.policy import Policy

AGENTS = (8, 32)
JUDGED_S = 0.5
"""Predictions for shorter tasks are not evaluated, because their recorded durations are mostly noise."""
EARLIER_MIN = 3
"""A prediction is evaluated only if at least this many tasks of its class finished before it was made."""
QUANTILE = 0.9
FAMILY_MIN = 100
_NUMBER = re.compile(r"_(ID)?\d+$")


def read(path: Path) -> Graph:
    """Reads one workflow. May raise BadInput."""
    try:
        workflow = json.loads(path.read_bytes())["workflow"]
        tasks: list[dict[str, Any]] = workflow["specification"]["tasks"]
        runtime = {task["id"]: float(task.get("runtimeInSeconds") or 0.0) for task in workflow["execution"]["tasks"]}
        bytes_of = {file["id"]: int(file.get("sizeInBytes") or 0) for file in workflow["specification"].get("files", ())}
        at = {task["id"]: number for number, task in enumerate(tasks)}
        classes: dict[str, int] = {}
        graph = Graph(
            names=[task["id"] for task in tasks],
            duration_us=[max(0, round(runtime.get(task["id"], 0.0) * SECOND_US)) for task in tasks],
            parents=[[at[parent] for parent in task.get("parents", ())] for task in tasks],
            klass=[classes.setdefault(_NUMBER.sub("", task["name"]), len(classes)) for task in tasks],
            size=[sum(bytes_of.get(file, 0) for file in task.get("inputFiles", ())) for task in tasks],
        )
        topological(graph.parents)
    except json.JSONDecodeError as error:
        raise BadInput(path, error.lineno, error.msg) from None
    except (KeyError, TypeError, ValueError) as error:
        raise BadInput(path, None, f"the file is not a valid WfFormat 1.5 workflow: {error!r}") from None
    return graph


class Judged:
    """Compares predicted and real durations. The baseline is the rolling 0.9 quantile of the task's class."""

    def __init__(self) -> None:
        self.family: list[str] = []
        self.rows: list[tuple[float, float, float]] = []
        """(real duration, our predicted bound, the baseline's bound) for each task, in seconds."""

    def add(self, family: str, tasks: list[Task]) -> None:
        """Adds the tasks of one run. A prediction can use all tasks that finished no later than its own task started."""
        by_class = defaultdict(list)
        for task in tasks:
            by_class[task.klass].append(task)
        for peers in by_class.values():
            ended = sorted(peers, key=lambda task: task.end_us)
            ends = [task.end_us for task in ended]
            took = np.array([task.run_us for task in ended]) / SECOND_US
            for task in peers:
                earlier = int(np.searchsorted(ends, task.start_us, side="right"))
                if task.run_us > JUDGED_S * SECOND_US and earlier >= EARLIER_MIN:
                    self.family.append(family)
                    self.rows.append(
                        (task.run_us / SECOND_US, task.bound_us / SECOND_US, float(np.quantile(took[:earlier], QUANTILE)))
                    )

    def report(self, report: Report) -> None:
        """Adds coverage, width and pinball loss to the report's summary and targets."""
        took, bound, rolling = np.array(self.rows).reshape(-1, 3).T
        if took.size == 0:
            return
        within = (took <= bound).astype(float)
        pooled = report.group("coverage", within.tolist())
        report.mark("Q5", "coverage, least", pooled, 0.88, at_least=True)
        report.mark("Q5", "coverage, most", pooled, 0.92)
        names = np.array(self.family)
        for name in sorted(set(self.family)):
            own = within[names == name]
            covered = report.group(f"coverage {name}", own.tolist())
            if own.size >= FAMILY_MIN:
                report.mark("Q5", f"coverage {name}, least", covered, 0.82, at_least=True)
                report.mark("Q5", f"coverage {name}, most", covered, 0.97)
        width = float(np.median(bound / took))
        report.summary["median width (bound / actual)"] = {"mean": width, "ci95": None, "n": int(took.size)}
        report.mark("Q5", "median width", width, 1.4)
        ours = report.group("pinball s", pinball(took, bound).tolist())
        theirs = report.group("pinball s, rolling quantile", pinball(took, rolling).tolist())
        report.mark("Q5", "pinball loss / the rolling quantile's", ours / theirs if ours and theirs else None, 1.0)


def pinball(took: np.ndarray, bound: np.ndarray) -> np.ndarray:
    """Returns the pinball loss of each predicted 0.9 quantile, in seconds."""
    over = took - bound
    return np.maximum(QUANTILE * over, (QUANTILE - 1) * over)


def run(request: Request) -> Report:
    """Runs every workflow in the data folder."""
    report = Report("wf")
    ratios: dict[str, list[float]] = defaultdict(list)
    judged = Judged()
    for path in request.files("*.json"):
        graph = read(path)
        for agents in AGENTS:
            bound = graph.bound_us(agents)
            told = {"oracle": graph.duration_us, "classes": class_means_us(graph)}
            for variant, (name, policy) in _policies().items():
                graph.told_us = told.get(variant, [])
                engine = schedule(graph, agents, policy)
                makespan = makespan_us(engine)
                ratios[variant].append(makespan / bound if bound else 1.0)
                report.row(
                    path.stem, name, variant=f"{variant} m{agents}", feasible=True, value=makespan / SECOND_US,
                    bound=bound / SECOND_US, metric={"ratio": makespan / bound if bound else None}, decide_ms=engine.decide_ms,
                )  # fmt: skip
                engine.write(request.decisions, path.stem, name, variant=f"{variant} m{agents}")
                if variant == "online":
                    judged.add(path.stem.partition("-")[0], engine.tasks)
    for variant, found in ratios.items():
        report.group(f"{variant} makespan / bound", found)
    gained, by_classes, possible = (sum(ratios["fifo"]) - sum(ratios[variant]) for variant in ("online", "classes", "oracle"))
    report.group("closed if the means of classes were known", [by_classes / possible] if possible > 0 else [])
    report.mark("Q5", "closed", gained / possible if possible > 0 else None, 0.5, at_least=True)
    judged.report(report)
    return report


def class_means_us(graph: Graph) -> list[int]:
    """Returns, for each node, the mean duration of the tasks in its class."""
    klass = np.array(graph.klass)
    sums, counts = np.bincount(klass, graph.duration_us), np.bincount(klass)
    means: list[int] = (sums[klass] / counts[klass]).astype(int).tolist()
    return means


def _policies() -> dict[str, tuple[str, Policy]]:
    """Returns the policy's name and a new policy object for each variant."""
    return {
        "oracle": ("ours", Policy()),
        "classes": ("reference", Policy()),
        "online": ("ours", Policy()),
        "fifo": ("fifo", Policy(col.BY_SUBMIT)),
        "random": ("random", Policy(col.BY_CHANCE)),
    }

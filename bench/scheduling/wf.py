"""Set `wf`: real workflow runs (WfFormat 1.5) on 8 and 32 identical agents without transfers; mark Q5, prediction.

Runs an instance and width: `fifo`, ours with all times known (`oracle`), ours that starts cold and learns from what ends
(`online`), and what nobody can know who has not seen the run, but the most that learning classes could bring: ours that is told
the mean time of each class (`classes`). Online, a task is its class, its parents and the size of the inputs that exist when it
becomes ready; what it takes is told by its end alone. What is predicted at a start is judged by its end.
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
"""Shorter tasks are not judged: their times are noise of the recording."""
EARLIER_MIN = 3
"""Ends of the class that a judged prediction has seen."""
QUANTILE = 0.9
FAMILY_MIN = 100
_NUMBER = re.compile(r"_(ID)?\d+$")


def read(path: Path) -> Graph:
    """One workflow. Raises BadInput."""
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
        raise BadInput(path, None, f"no workflow of WfFormat 1.5: {error!r}") from None
    return graph


class Judged:
    """Predictions made at starts against what came of them, with the rolling 0.9 quantile of the class as the baseline."""

    def __init__(self) -> None:
        self.family: list[str] = []
        self.rows: list[tuple[float, float, float]] = []
        """(seconds it took, our bound, the baseline's)"""

    def add(self, family: str, tasks: list[Task]) -> None:
        """Takes the tasks of one run. A start sees what ended before it or at the same moment."""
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
        """Adds coverage, width and pinball loss to the summary and the marks."""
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
    """Loss of each 0.9 quantile, in seconds."""
    over = took - bound
    return np.maximum(QUANTILE * over, (QUANTILE - 1) * over)


def run(request: Request) -> Report:
    """Every workflow of the folder."""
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
    """For each node what the tasks of its class take on average."""
    klass = np.array(graph.klass)
    sums, counts = np.bincount(klass, graph.duration_us), np.bincount(klass)
    means: list[int] = (sums[klass] / counts[klass]).astype(int).tolist()
    return means


def _policies() -> dict[str, tuple[str, Policy]]:
    """By variant: the policy's name, and a fresh one."""
    return {
        "oracle": ("ours", Policy()),
        "classes": ("reference", Policy()),
        "online": ("ours", Policy()),
        "fifo": ("fifo", Policy(col.BY_SUBMIT)),
        "random": ("random", Policy(col.BY_CHANCE)),
    }

"""Runs a fleet's scenarios on a cluster, and compares the times with the references."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from statistics import geometric_mean
from typing import NamedTuple, Protocol

from bench.fleets import references
from bench.fleets.scenarios import SMALL_JOB, Fleet, Job
from bench.fleets.virtual import VirtualCluster
from bench.fleets.work import Work, Worker

PAUSE_S = 0.3


class System(Protocol):
    @property
    def now(self) -> float: ...
    def sleep(self, seconds: float) -> None: ...
    def start(self, job: Job) -> Callable[[], object]:
        """Submits a job, and returns a function that waits for it."""


class Result(NamedTuple):
    """Both figures are relative to the plain queue, or to running alone for the small job."""

    row: str
    real: float
    choices: float
    """The real placements in their real order, without latency. A busy machine hardly changes it."""


class VirtualSystem(VirtualCluster):
    def __init__(self, workers: Iterable[Worker], is_direct: bool = True) -> None:
        super().__init__([*workers, Worker("supervisor", 2, ("supervise",))], is_direct)

    def start(self, job: Job) -> Callable[[], object]:
        if job.form == "tasks":
            works = self.submit(*job.works)
        elif job.form == "graph":
            works = [self.submit_graph(job.stages)]
        else:
            works = self.submit(Work(task_type="supervise", gathers=job.stages))
        return lambda: self.finish(works)


def measure(fleet: Fleet, system: System) -> list[Result]:
    for job in fleet.warm_up:
        system.start(job)()
    results = []
    for shape, jobs in fleet.shapes.items():
        system.sleep(PAUSE_S)
        began = system.now
        waits = []
        for job in jobs:
            system.sleep(max(0.0, began + job.arrives - system.now))
            waits.append(system.start(job))
        for wait in waits:
            wait()
        works = sorted((work for job in jobs for work in job.works), key=lambda work: work.start)
        real = references.times(shape, jobs, {work: work.end - began for work in works})
        choices = references.times(shape, jobs, references.replay(jobs, [(work, work.worker) for work in works]))
        for row, reference in references.reference_times(fleet.workers, shape, jobs).items():
            results.append(Result(row, real[row] / reference, choices[row] / reference))
    return results


def summary(results: Sequence[Result]) -> dict[str, Result]:
    """Returns the geometric mean of each row, and that of all rows but the small job's as `all`."""
    groups = {row: [one for one in results if one.row == row] for row in dict.fromkeys(one.row for one in results)}
    groups["all"] = [one for one in results if one.row != SMALL_JOB]
    return {
        row: Result(row, geometric_mean(one.real for one in group), geometric_mean(one.choices for one in group))
        for row, group in groups.items()
    }

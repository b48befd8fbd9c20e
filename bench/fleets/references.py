"""Computes when tasks would end without any latency: as they were really placed, in a plain queue, and at best."""

from __future__ import annotations

import itertools
import random
from collections.abc import Sequence
from statistics import fmean, geometric_mean
from typing import Final

from bench.fleets.scenarios import SMALL_JOB, Job
from bench.fleets.work import Work, Worker

QUEUE_RUNS: Final = 20
Ends = dict[Work, float]


def replay(jobs: Sequence[Job], plan: Sequence[tuple[Work, Worker]]) -> Ends:
    """Starts each task on its agent as early as the order of `plan` allows."""
    position = {work: (job, stage) for job in jobs for stage, works in enumerate(job.stages) for work in works}
    slots = {worker: [0.0] * worker.slots for _, worker in plan}
    gpus = {worker: [0.0] * worker.gpus for _, worker in plan}
    ends: Ends = {}
    for work, worker in plan:
        job, stage = position[work]
        places = [slots[worker], gpus[worker]] if work.gpu_milli else [slots[worker]]
        waits = [ends[earlier] for earlier in job.stages[stage - 1]] if stage else []
        ends[work] = max(job.arrives, *waits, *(free_at[0] for free_at in places)) + work.seconds * worker.slowness
        for free_at in places:
            free_at[:] = sorted([ends[work], *free_at[1:]])
    return ends


def plain_queue(workers: Sequence[Worker], jobs: Sequence[Job], draw: random.Random) -> Ends:
    """Simulates a shared queue, in which the oldest task that can run goes to a random free slot of an eligible agent."""
    waiting = {
        work: (job, job.stages[stage - 1] if stage else [])
        for job in jobs
        for stage, works in enumerate(job.stages)
        for work in works
    }
    placed: dict[Work, Worker] = {}
    ends: Ends = {}
    now = 0.0

    def free_places(work: Work, worker: Worker) -> int:
        running = [other for other, one in placed.items() if one is worker and ends[other] > now]
        alike = sum(other.task_type == work.task_type for other in running)
        return min(worker.slots - len(running), worker.places(work) - alike)

    while waiting:
        for work, (job, before) in list(waiting.items()):
            is_ready = job.arrives <= now and all(other in ends and ends[other] <= now for other in before)
            free = [worker for worker in workers for _ in range(free_places(work, worker))] if is_ready else []
            if free:
                placed[work] = draw.choice(free)
                ends[work] = now + work.seconds * placed[work].slowness
                del waiting[work]
        now = min(time for time in (*ends.values(), *(job.arrives for job in jobs)) if time > now)
    return ends


def times(shape: str, jobs: Sequence[Job], ends: Ends) -> dict[str, float]:
    """Returns the time to each job's last result, by row. The jobs of one row are averaged."""
    rows = {job.row or shape for job in jobs}
    return {
        row: fmean(max(ends[work] for work in job.works) - job.arrives for job in jobs if (job.row or shape) == row)
        for row in sorted(rows)
    }


def reference_times(workers: Sequence[Worker], shape: str, jobs: Sequence[Job]) -> dict[str, float]:
    """Returns the plain queue's times. For the small job, it returns the shortest time on the idle fleet instead."""
    runs = [times(shape, jobs, plain_queue(workers, jobs, random.Random(run))) for run in range(QUEUE_RUNS)]
    found = {row: geometric_mean(run[row] for run in runs) for row in runs[0]}
    for job in jobs:
        if job.row == SMALL_JOB:
            options = ([(work, worker) for worker in workers if worker.places(work)] for work in job.works)
            found[SMALL_JOB] = min(max(replay([job], plan).values()) for plan in itertools.product(*options)) - job.arrives
    return found

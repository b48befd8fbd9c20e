"""Generates small fleets and runs the policy on them, with a simulated clock and log.

A fleet has two sites. Each has its own agents, task type and limits, so the work of one site is unrelated to the other's.
"""

import heapq
import itertools
import random
from dataclasses import dataclass, field

import numpy as np
from model import FakeBatch, agent_told, class_told, task_id

from taskquorum_server.scheduling.explain import explain
from taskquorum_server.scheduling.policy import Policy

TICK_US = 1 << 18
"""Durations are powers of two, which the policy does not round."""
PLAIN, LARGE, GPU, UNHANDLED = range(4)
NO_LIMIT, ONE_AT_A_TIME, TWO_AT_A_TIME, RATE, SHUT = range(5)
PLACES = {ONE_AT_A_TIME: 1, TWO_AT_A_TIME: 2, SHUT: 0}
RATE_INTERVAL_US = 1_000_000
PRIORITIES = (-5, 0, 3, 8, 9)


@dataclass(eq=False)
class Worker:
    number: int
    site: int
    slots: int
    has_gpu: bool
    is_broken: bool
    used: int = 0

    @property
    def name(self):
        return f"agent-{self.number:03}"


@dataclass(eq=False)
class Job:
    site: int
    kind: int = PLAIN
    priority: int = 0
    tenant: int = 0
    limit: int = NO_LIMIT
    duration_us: int = TICK_US
    excluded: Worker | None = None
    gang: list["Job"] = field(default_factory=list, repr=False)
    gang_number: int = 0
    number: int = 0
    attempts: int = 0

    @property
    def slots(self):
        return 2 if self.kind == LARGE else 1

    def suits(self, worker):
        is_able = worker.site == self.site and self.kind != UNHANDLED and (self.kind != GPU or worker.has_gpu)
        return is_able and worker.slots >= self.slots and worker is not self.excluded

    def row(self):
        return {
            "klass": 4 * self.site + self.kind, "priority": self.priority, "tenant": self.tenant, "expected": self.duration_us,
            "limit": self.limit and 4 * self.site + self.limit, "gang": self.gang_number, "order": self.number,
            "epoch": self.attempts,
        }  # fmt: skip


def can_seat(jobs, room):
    """Tries every way to put the jobs on the workers. `room` has each worker's available slots."""
    if not jobs:
        return True
    job = jobs[0]
    options = (worker for worker, free in room.items() if job.suits(worker) and free >= job.slots)
    return any(can_seat(jobs[1:], room | {worker: room[worker] - job.slots}) for worker in options)


class Fleet:
    def __init__(self, seed):
        self.random = draw = random.Random(seed)
        self.policy, self.now_us = Policy(moves=False), 0
        self.workers, self.waiting, self.running, self.started = [], {}, [], []
        self._ends, self._numbers, self._gangs = [], itertools.count(1), itertools.count(1)
        self._rate_opens_us = [RATE_INTERVAL_US] * 2
        self._batch = batch = FakeBatch(reset=True)
        for site in range(2):
            for position in range(draw.randint(1, 3)):
                slots = draw.choice((1, 1, 2, 4) if position else (2, 4))
                self.workers.append(Worker(len(self.workers), site, slots, draw.random() < 0.4, draw.random() < 0.2))
            needs = [{}, {"resources": [["slots", 2]]}, {"labels": [["gpu", "yes"]]}, {"task_type": "misspelled"}]
            batch.told_classes += [
                class_told(4 * site + kind, **{"task_type": f"t{site}"} | one) for kind, one in enumerate(needs)
            ]
            batch.told_limits += [{"limit": 4 * site + at, "key": 4 * site + at, "max": most} for at, most in PLACES.items()]
            batch.told_limits.append({"limit": 4 * site + RATE, "rate": site + 1, "per_minute": 60})
        batch.told_agents = [
            agent_told(
                one.number, task_types=[f"t{one.site}"], resources=[["slots", one.slots]], labels=[["gpu", "yes"]] * one.has_gpu
            )
            for one in self.workers
        ]
        self._flush()

    def workers_of(self, site):
        return [worker for worker in self.workers if worker.site == site]

    def submit(self, job):
        job.number = job.number or next(self._numbers)
        self.waiting[task_id(job.number)] = job
        self._batch.add("ready", job.number, ready=self.now_us, **job.row())
        if job.excluded:
            self._batch.told_excluded.append((task_id(job.number).hex(), [job.excluded.name]))
        return job

    def submit_random(self, site, ticks=(1, 2, 4)):
        """Submits a task or a gang."""
        draw = self.random
        size = draw.choice((1, 1, 1, 1, 2, 3))
        limit = draw.choice((NO_LIMIT,) * 8 + (TWO_AT_A_TIME, SHUT) + (ONE_AT_A_TIME, RATE) * (size == 1))
        shared = (draw.choice(PRIORITIES), draw.randrange(2), limit, draw.choice(ticks) * TICK_US)
        jobs = [Job(site, draw.choice((PLAIN,) * 6 + (LARGE, GPU) * 2 + (UNHANDLED,)), *shared) for _ in range(size)]
        if size > 1:
            self._batch.told_gangs.append({"gang": (number := next(self._gangs)), "size": size})
            for job in jobs:
                job.gang, job.gang_number = jobs, number
        for job in jobs:
            job.excluded = draw.choice(self.workers_of(site)) if draw.random() < 0.15 else None
            self.submit(job)

    def cancel_random(self):
        if self.waiting:
            self._batch.add("gone", self.waiting.pop(self.random.choice(list(self.waiting))).number)

    def is_limited(self, jobs):
        """Returns whether a limit keeps these jobs, which all have the same limit, from starting together."""
        site, limit = jobs[0].site, jobs[0].limit
        if limit == RATE:
            return self.now_us < self._rate_opens_us[site]
        running = sum((job.site, job.limit) == (site, limit) for job in self.running)
        return limit != NO_LIMIT and running + len(jobs) > PLACES[limit]

    def explain(self, job):
        return explain(task_id(job.number), "", {}, len(self.workers))(self.policy, self.now_us)

    def tick(self):
        """Advances the clock, ends the attempts that are due, and starts everything that the policy places."""
        self.now_us += TICK_US
        while self._ends and self._ends[0][0] <= self.now_us:
            *_, job, worker, run_us, has_failed = heapq.heappop(self._ends)
            worker.used -= job.slots
            self.running.remove(job)
            self._batch.add("freed", job.number, agent=worker.number, run_us=run_us, success=not has_failed)
            if has_failed and job.attempts < 3:
                self.submit(job)
        self._flush()
        while (decisions := self.policy.decide(self.now_us)) is not None:
            jobs = [self.waiting.pop(decisions.task_ids[at : at + 16]) for at in range(0, len(decisions.task_ids), 16)]
            for job, agent in zip(jobs, np.frombuffer(decisions.agents, np.uint32).tolist(), strict=True):
                assert set(job.gang) <= set(jobs), "a gang starts as a whole"
                self._start(job, self.workers[agent])
            self._flush()

    def _start(self, job, worker):
        assert job.suits(worker) and worker.used + job.slots <= worker.slots and not self.is_limited([job])
        if job.limit == RATE:
            self._rate_opens_us[job.site] = self.now_us + RATE_INTERVAL_US
        worker.used += job.slots
        job.attempts, job.gang, job.gang_number = job.attempts + 1, [], 0
        self.running.append(job)
        self.started.append(job)
        run_us = TICK_US if worker.is_broken else job.duration_us
        heapq.heappush(self._ends, (self.now_us + run_us, job.number, job, worker, run_us, worker.is_broken))
        self._batch.add("taken", job.number, agent=worker.number, **job.row())

    def _flush(self):
        batch, self._batch = self._batch, FakeBatch()
        if batch.rows or batch.reset:
            self.policy.apply(batch, self.now_us)

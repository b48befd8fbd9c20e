"""Runs jobs on a real node with agents of the Python SDK."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterable
from typing import Any, Final

from bench.fleets.scenarios import Job
from bench.fleets.work import GPU, Attempt, Work, Worker
from taskquorum import Agent, Context, Dag, Task
from taskquorum.testing import LocalCluster

TIMEOUT_S: Final = 90


class RealSystem:
    def __init__(self, cluster: LocalCluster, workers: Iterable[Worker]) -> None:
        self._client = cluster.client
        self._works: list[Work] = []
        for worker in workers:
            cluster.start_agent(self._agent_of(worker))
        supervisor = Agent(id="supervisor", slots=2)
        supervisor.add("supervise", self._supervise)
        cluster.start_agent(supervisor)

    @property
    def now(self) -> float:
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def start(self, job: Job) -> Callable[[], object]:
        stages = [[self._number(work) for work in stage] for stage in job.stages]
        if job.form == "tasks":
            ids = [one.id for one in self._client.submit_many([self._task_of(number) for number in stages[0]])]
        elif job.form == "graph":
            ids = [self._client.submit(self._graph_of(stages)).id]
        else:
            ids = [self._client.submit(Task("supervise", stages)).id]

        def wait() -> None:
            for task_id in ids:
                if (status := self._client.wait(task_id, timeout_s=TIMEOUT_S).status) != "completed":
                    raise RuntimeError(f"the task {task_id} is {status}")

        return wait

    def _number(self, work: Work) -> int:
        self._works.append(work)
        return len(self._works) - 1

    def _task_of(self, number: int) -> Task:
        work = self._works[number]
        need: Any = work.level if work.prefers_higher_level else {"min": work.level, "weight": 0}
        resources = {"gpu_milli": work.gpu_milli} if work.gpu_milli else {}
        return Task(work.task_type, number, capabilities={"code": need} if work.level else {}, resources=resources)

    def _graph_of(self, stages: list[list[int]]) -> Dag:
        graph = Dag()
        names: list[Any] = []
        for stage in stages:
            names = [graph.add(self._task_of(number), after=names) for number in stage]
        return graph

    async def _supervise(self, ctx: Context, stages: list[list[int]]) -> None:
        for stage in stages:
            await ctx.gather([self._task_of(number) for number in stage])

    def _agent_of(self, worker: Worker) -> Agent:
        async def run(ctx: Context, number: int) -> None:
            work = self._works[number]
            start = self.now
            await asyncio.sleep(work.seconds * worker.slowness)
            work.attempts.append(Attempt(worker, start, end=self.now))

        gpus = {"gpu_milli": worker.gpus * GPU, "gpu_milli/device": GPU} if worker.gpus else {}
        agent = Agent(id=worker.name, slots=worker.slots, capabilities={"code": worker.level}, resources=gpus)
        for task_type in worker.types:
            agent.add(task_type, run)
        return agent

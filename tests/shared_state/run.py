"""Edits generated documents on a cluster, while agents, the leader and single tasks are interrupted."""

import asyncio
import contextlib
import itertools
import random
import sys
import time
from collections import Counter

from taskquorum import AsyncClient, ConflictError, NotFoundError, ServerUnreachableError, UnavailableError
from tests.shared_state.documents import generate
from tests.shared_state.judge import Outcome
from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.process import Process, stop_all
from tests.support.waiting import PATIENCE

DOCUMENTS_AT_ONCE = 24
TASK_S_MAX = 100 * PATIENCE
TASK_TYPES = ("edit", "edit", "edit-leniently")
TOO_LATE = (ConflictError, NotFoundError, ServerUnreachableError, UnavailableError)
"""The errors of an intervention whose task has moved on, or whose node was killed."""


class Run:
    def __init__(self, cluster, client, seed):
        self.cluster = cluster
        self.client = client
        self.dice = random.Random(seed)
        self.agents = {}
        self.agent_numbers = itertools.count()
        self.interruptions = Counter()
        self.room = asyncio.Semaphore(DOCUMENTS_AT_ONCE)
        self.is_over = False

    def start_agent(self, task_type):
        name = f"{task_type}:{next(self.agent_numbers)}"
        directory = self.cluster.directory
        command = [sys.executable, "-m", "tests.shared_state.agent", self.cluster.servers, name, task_type, str(directory)]
        self.agents[name] = Process(command, directory / "agents.log")
        self.agents[name].start()

    async def edit(self, document):
        async with self.room:
            for key in (document.key, f"{document.key}/copy"):
                await self.client.kv_put(key, 0 if document.is_counter else [])
            tasks = await asyncio.gather(*(self.follow(document, edit) for edit in document.edits))
            return Outcome(document, (await self.client.kv_get(document.key)).value, tasks)

    async def follow(self, document, edit):
        await asyncio.sleep(edit.delay_s)
        task_id = (await self.client.submit(document.task(edit))).id
        deadline = time.monotonic() + TASK_S_MAX
        while not (task := await self.client.get(task_id, include=["events"])).ended and time.monotonic() < deadline:
            await asyncio.sleep(0.25)
            with contextlib.suppress(*TOO_LATE):
                await self.intervene(task)
        self.interruptions.update(event["reason"] for event in task.raw["events"] if event["type"].endswith("revoked"))
        return task

    async def intervene(self, task):
        for question in task.questions:
            await self.client.give_input(task.id, True, question=question["id"])
        if task.status == "parked":
            await self.client.retry(task.id)
        elif task.status == "running" and self.dice.random() < 0.05:
            await self.client.reschedule(task.id)
            self.interruptions["rescheduled"] += 1
        elif task.status == "ready" and self.dice.random() < 0.01:
            for conflict in (await self.client.conflicts(task=task.id, open=True)).items:
                await self.client.resolve_conflict(conflict["id"], task.id)
                self.interruptions["operator's decision"] += 1

    async def disturb(self):
        for fault in itertools.cycle(("killed agent", "drained agent", "new leader", "killed agent", "drained agent")):
            await asyncio.sleep(3)
            if self.is_over:
                return
            self.interruptions[fault] += 1
            if fault == "new leader":
                leader = await asyncio.to_thread(self.cluster.leader, 60)
                leader.kill()
                await asyncio.to_thread(self.cluster.restart, leader)
            else:
                await self.replace_agent(is_killed=fault == "killed agent")

    async def replace_agent(self, is_killed):
        name = self.dice.choice(sorted(self.agents))
        self.start_agent(name.partition(":")[0])
        agent = self.agents.pop(name)
        await asyncio.to_thread(agent.kill if is_killed else agent.stop)


async def edit_documents(seeds):
    """Returns the outcome of each document, and the number of interruptions by kind."""
    with Cluster(timers=PRODUCT_TIMERS) as cluster:
        async with AsyncClient(cluster.servers) as client:
            run = Run(cluster, client, seeds[0])
            for task_type in TASK_TYPES:
                run.start_agent(task_type)
            disturbing = asyncio.create_task(run.disturb())
            try:
                return await asyncio.gather(*(run.edit(generate(seed)) for seed in seeds)), run.interruptions
            finally:
                run.is_over = True
                await disturbing
                stop_all(run.agents.values())

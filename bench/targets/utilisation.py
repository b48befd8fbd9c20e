"""Measures how busy the slots of an unequal fleet are while tasks wait. The agents count the time themselves."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from typing import Final

import uvloop

from bench.agent import Attempt, Message, at_work
from bench.cluster import WarmCluster
from bench.system import ended, ports_of
from bench.targets import table
from bench.targets.table import Chart, Result
from bench.working import Ledger, WorkingAgent
from tests.support.cluster import Cluster

TARGETS: Final = (table.UTILISATION,)
FLEET: Final = ((1, 1.0), (2, 0.5), (2, 3.0), (4, 1.0), (8, 2.0), (16, 4.0))
"""The slots of each agent, and the factor by which its tasks take longer."""
TASKS: Final = 1_000
MEAN_S: Final = 0.3


class SlowedAgent(WorkingAgent):
    def __init__(self, ports: Sequence[int], ledger: Ledger, slots: int, slowdown: float) -> None:
        super().__init__(f"slots-{slots}-time-{slowdown:g}x", ports, ledger, slots)
        self.slots = slots
        self._slowdown = slowdown

    def assigned(self, attempt: Attempt, assignment: Message) -> None:
        super().assigned(attempt, {"task_data": {"seconds": self._slowdown * assignment["task_data"]["seconds"]}})


def measure() -> list[Result]:
    with WarmCluster(3) as cluster:
        return [uvloop.run(_work_off_backlog(cluster))]


async def _work_off_backlog(cluster: Cluster) -> Result:
    ledger = Ledger()
    agents = [SlowedAgent(ports_of(cluster), ledger, slots, slowdown) for slots, slowdown in FLEET]
    chance = random.Random(1)
    tasks = [{"task_type": "work", "task_data": {"seconds": chance.expovariate(1 / MEAN_S)}} for _ in range(TASKS)]
    async with at_work(agents):
        began = time.perf_counter()
        cluster.leader().call("POST", "/tasks/distributed", tasks)
        has_ended = await ended(cluster, ledger, TASKS)
    last_start = max(run.start for run in ledger.runs)
    backlog_s = last_start - began
    slots = sum(agent.slots for agent in agents)
    percent = 100 * ledger.busy_s(began, last_start) / (slots * backlog_s)
    by_agent = {}
    for agent in agents:
        own = Ledger([run for run in ledger.runs if run.agent == agent.name])
        by_agent[agent.name] = 100 * own.busy_s(began, last_start) / (agent.slots * backlog_s)
    text = f"{percent:.1f} % of {slots} slots on {len(agents)} unequal agents, during a backlog of {backlog_s:.0f} s"
    chart = Chart("Utilisation: busy slots of each agent, %", by_agent)
    return Result(table.UTILISATION, percent, text, has_failed=not has_ended, charts=[chart])

"""Measures the speed of the PostgreSQL mirror and its cost to the cluster: `python -m bench.mirror [--tasks N]`.

Three real nodes, PostgreSQL and the mirror all run on this machine. The exit code is 1 if a backlog is mirrored at less than
5,000 tasks/s. The `live` figures are limited by how fast the cluster accepts tasks.
"""

import argparse
import asyncio
import json
import sys
import time
from typing import Any, Final

import asyncpg
import orjson
import uvloop

from bench.cluster import WarmCluster
from bench.load import TurnaroundAgent, submits
from tests.support.cluster import Cluster, cpu_seconds
from tests.support.postgres import Postgres
from tests.support.process import Process
from tests.support.waiting import POLL_S
from tests.support.wire import Connection

TASKS_PER_S: Final = 5_000
BATCH: Final = 1_000
SINGLE_RATE: Final = 200
SINGLE_S: Final = 10.0
CAUGHT_UP_S: Final = 300.0
TASK: Final = {"task_type": "nobody", "task_data": {"text": "x" * 100}}


def mirroring(postgres: Postgres, cluster: Cluster) -> Process:
    """Returns the mirror's process. It reads from a follower, as docs/operations/mirror.md recommends."""
    servers = f"{cluster.follower().url},{cluster.leader().url}"
    command = [sys.executable, "-m", "taskquorum", "mirror", "--dsn", postgres.dsn, "--server", servers]
    return Process(command, cluster.directory / "mirror.log")


async def submit_all(cluster: Cluster, count: int, task: dict[str, Any]) -> int:
    """Submits `count` tasks in batches, and returns the last revision."""
    connection = Connection("127.0.0.1", cluster.leader().http_port)
    body, revision = orjson.dumps([task] * BATCH), 0
    for _ in range(count // BATCH):
        status, raw = await connection.call("POST", "/tasks/distributed", body)
        if status != 202:
            raise RuntimeError(f"{status} {raw.decode()}")
        revision = orjson.loads(raw)["revision"]
    connection.close()
    return revision


async def caught_up(postgres: Postgres, cluster: Cluster, revision: int) -> None:
    """Waits until the mirror's tables and log have reached `revision`."""
    index = cluster.leader().call("GET", "/cluster/status").body["commit_index"]
    there = f"SELECT revision >= {revision} AND log_index >= {index} AND tenants_to_list = 0 FROM mirror_status"
    session = await asyncpg.connect(postgres.dsn)
    deadline = time.monotonic() + CAUGHT_UP_S
    while True:
        try:
            if await session.fetchval(there):
                break
        except asyncpg.UndefinedTableError:
            pass
        if time.monotonic() > deadline:
            raise TimeoutError(f"the mirror has not caught up within {CAUGHT_UP_S:g} s")
        await asyncio.sleep(POLL_S)
    await session.close()


async def backlog(postgres: Postgres, cluster: Cluster, count: int) -> dict[str, float]:
    """Measures how fast the mirror copies existing tasks, from the start of its process until the last row is written."""
    revision = await submit_all(cluster, count, TASK)
    with mirroring(postgres, cluster):
        began = time.perf_counter()
        await caught_up(postgres, cluster, revision)
        return {"backlog_tasks_per_s": round(count / (time.perf_counter() - began))}


async def live(postgres: Postgres, cluster: Cluster, count: int) -> dict[str, float]:
    """Measures how well the mirror keeps up while batches of tasks are submitted at full speed."""
    with mirroring(postgres, cluster) as mirror:
        await caught_up(postgres, cluster, 0)
        pids = [mirror.pid]
        cpu, began = cpu_seconds(pids), time.perf_counter()
        revision = await submit_all(cluster, count, TASK)
        taken = time.perf_counter() - began
        await caught_up(postgres, cluster, revision)
        seconds = time.perf_counter() - began
        return {
            "live_submitted_per_s": round(count / taken),
            "live_tasks_per_s": round(count / seconds),
            "live_mirror_cpu_us_per_task": round((cpu_seconds(pids) - cpu) / count * 1e6),
        }


async def cycles(postgres: Postgres, cluster: Cluster, count: int) -> dict[str, float]:
    """Measures the mirror while agents also complete the tasks, so that each task changes about four times."""
    agents = [
        TurnaroundAgent(f"agent-{number}", node.http_port, 200, lambda _: None, "cycle")
        for number, node in enumerate(cluster.nodes.values())
    ]
    for agent in agents:
        await agent.register()
    running = [asyncio.create_task(agent.run()) for agent in agents]
    with mirroring(postgres, cluster):
        await caught_up(postgres, cluster, 0)
        began = time.perf_counter()
        await submit_all(cluster, count, TASK | {"task_type": "cycle"})
        while sum(agent.completed for agent in agents) < count:
            await asyncio.sleep(POLL_S)
        taken = time.perf_counter() - began
        revision = cluster.leader().call("GET", "/tasks/distributed?limit=1").body["items"][0]["revision"]
        await caught_up(postgres, cluster, revision)
        seconds = time.perf_counter() - began
    for task in running:
        task.cancel()
    for agent in agents:
        agent.close()
    return {"cycles_completed_per_s": round(count / taken), "cycles_mirrored_per_s": round(count / seconds)}


async def latency(postgres: Postgres, cluster: Cluster) -> dict[str, float | None]:
    """Measures the latency of single submits with and without the mirror."""
    alone = await submits(cluster, SINGLE_RATE, SINGLE_S)
    with mirroring(postgres, cluster):
        await caught_up(postgres, cluster, 0)
        beside = await submits(cluster, SINGLE_RATE, SINGLE_S)
    return {
        f"submit_{name}_p{quantile}_ms": outcome.latency.quantile_ms(quantile / 100)
        for name, outcome in (("alone", alone), ("mirrored", beside))
        for quantile in (50, 99)
    }


async def measure(count: int) -> dict[str, float | None]:
    with Postgres() as postgres, WarmCluster(3) as cluster:
        figures: dict[str, float | None] = {}
        for part in (backlog(postgres, cluster, count), live(postgres, cluster, count), cycles(postgres, cluster, count)):
            figures |= await part
        return figures | await latency(postgres, cluster)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.mirror", description=__doc__)
    parser.add_argument("--tasks", type=int, default=50_000, help="number of tasks per measurement (a multiple of 1,000)")
    figures = uvloop.run(measure(parser.parse_args().tasks))
    print(json.dumps(figures, indent=1))
    return int((figures["backlog_tasks_per_s"] or 0) < TASKS_PER_S)


if __name__ == "__main__":
    sys.exit(main())

"""Tests that the mirrored tables match the API of a three-node cluster after the mirror, PostgreSQL and a node were killed."""

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import datetime
from decimal import Decimal
from itertools import zip_longest
from typing import Any

import pytest

from taskquorum import Agent, AsyncClient, Dag, Task
from taskquorum.agent.exceptions import TaskFailed
from taskquorum.common.process import child_environment
from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node
from tests.support.postgres import Postgres
from tests.support.waiting import eventually

from .conftest import Database

pytestmark = pytest.mark.cluster

TASKS = ("id", "parent_task_id", "task_type", "task_data", "status", "assigned_agent_id", "created_at", "started_at")
TASKS += ("completed_at", "dependencies", "priority", "retry_count")
NODES = ("node_id", "node_role", "status", "capabilities")
LOG = ("log_index", "term", "command_type", "command_data", "committed", "timestamp")
EQUAL_S = 40


def meaning(text: str | bytes) -> Any:
    """Parses JSON with exact numbers, because JSONB writes out 1e300 with all its digits."""
    return json.loads(text, parse_float=Decimal, parse_int=Decimal)


def of_api(row: dict[str, Any], columns: tuple[str, ...]) -> list[Any]:
    """Extracts the columns from an API object. Timestamps lose their time zone, as they do in the tables."""
    times = {"created_at", "started_at", "completed_at", "timestamp"}
    return [
        datetime.fromisoformat(row[name]).replace(tzinfo=None) if name in times and row[name] else row[name] for name in columns
    ]


def of_table(row: Any, columns: tuple[str, ...]) -> list[Any]:
    """Extracts the columns from a database record, parsing JSON and converting ids to strings."""
    parsed = {"task_data", "capabilities", "command_data"}
    found = []
    for name in columns:
        value = row[name]
        if name in parsed and value is not None:
            value = meaning(value)
        elif name in ("id", "parent_task_id") and value is not None:
            value = str(value)
        elif name == "dependencies":
            value = [str(item) for item in value]
        found.append(value)
    return found


def all_tasks(node: Node) -> list[list[Any]]:
    rows: list[list[Any]] = []
    cursor = ""
    while True:
        page = meaning(node.call("GET", f"/tasks/distributed?limit=1000{cursor}").raw)
        rows += [of_api(item, TASKS) for item in page["items"]]
        if page["next_cursor"] is None:
            return sorted(rows)
        cursor = f"&cursor={page['next_cursor']}"


def whole_log(node: Node) -> list[list[Any]]:
    """Returns the committed entries that the node still has in its log."""
    rows: list[list[Any]] = []
    at = ""
    while True:
        page = meaning(node.call("GET", f"/cluster/raft-log?limit=256{at}").raw)
        rows += [of_api(item, LOG) for item in page["items"] if item["committed"]]
        if page["next_index"] > page["commit_index"]:
            return rows
        at = f"&from={page['next_index']}"


async def read(database: Database, table: str, columns: tuple[str, ...]) -> list[list[Any]]:
    found = await database.session.fetch(f"SELECT * FROM {table} ORDER BY 1")
    return [of_table(row, columns) for row in found]


@contextmanager
def mirror(database: Database, cluster: Cluster) -> Iterator[subprocess.Popen[bytes]]:
    """Runs `taskquorum mirror` with the leader as its first server, and kills it when the context exits."""
    leader = cluster.leader()
    servers = [leader.url, *(node.url for node in cluster.nodes.values() if node is not leader)]
    command = [sys.executable, "-m", "taskquorum", "mirror", "--dsn", database.dsn, "--server", ",".join(servers)]
    process = subprocess.Popen(command, env=child_environment())
    try:
        yield process
        assert process.poll() is None, "the mirror exited unexpectedly"
    finally:
        process.kill()
        process.wait(10)


@asynccontextmanager
async def working(servers: str) -> AsyncIterator[None]:
    """Runs an agent for `echo` tasks, which fail if their data contains `fail`."""
    agent, stop = Agent(servers, slots=16), asyncio.Event()

    @agent.task("echo")
    async def echo(ctx: Any, data: Any) -> Any:
        if data.get("fail"):
            raise TaskFailed("told_to", retryable=data["fail"] == "again")
        return data

    serving = asyncio.create_task(agent.serve(stop))
    try:
        yield
    finally:
        stop.set()
        await serving


async def submit(client: AsyncClient) -> list[str]:
    """Submits graphs and a mix of tasks that complete, fail immediately, fail after retries or never find an agent."""
    odd = {"text": 'é "\\" \n', "numbers": [0.1, 1e300, -0.0], "deep": [[[{}]]]}
    kinds: list[dict[str, Any]] = [odd, {"fail": "now"}, {"fail": "again"}, {"n": 1}]
    tasks: list[Task | Dag] = [Task("echo", kinds[number % 4], priority=number % 3) for number in range(200)]
    for number in range(20):
        dag = Dag()
        first = dag.add(Task("echo", {"n": number}))
        dag.add(Task("echo", {"fail": "now"} if number % 2 else {}), after=[first])
        tasks.append(dag)
    submitted = [item for item in await client.submit_many(tasks) if not isinstance(item, Exception)]
    assert len(submitted) == len(tasks)
    await client.submit_raw(b'{"task_type": "nobody", "task_data": 12345678901234567890.0123456789}')
    return [item.id for item in submitted]


async def test_the_tables_match_the_api_after_crashes(database: Database, postgres: Postgres) -> None:
    """The mirror, PostgreSQL and the node that the mirror reads from are each killed with SIGKILL while tasks run.

    Afterwards the task, log and node tables must match the API row by row, without duplicates.
    """
    with Cluster(3, timers=QUICK_ELECTIONS) as cluster:
        servers = ",".join(node.url for node in cluster.nodes.values())
        async with AsyncClient(servers) as client, working(servers):
            with mirror(database, cluster):
                ids = await submit(client)
                await database.shows("SELECT count(*) > 100 FROM tasks", [(True,)])
            ids += await submit(client)
            with mirror(database, cluster):
                await database.shows("SELECT count(*) > 250 FROM tasks", [(True,)])
                postgres.kill()
                ids += await submit(client)
                postgres.start()
                await database.connect()
                await database.shows("SELECT count(*) > 500 FROM tasks", [(True,)])
                leader = cluster.leader()
                leader.kill()
                ids += await submit(client)
                await asyncio.to_thread(cluster.restart, leader)
                for task_id in ids:
                    await client.wait(task_id, timeout_s=60)
                await equal(database, cluster)


async def equal(database: Database, cluster: Cluster) -> None:
    """Waits until the tables match the API. The log is compared up to a fixed index, because the leader's checks extend it."""
    node = cluster.leader()
    log = whole_log(node)
    assert log[0][0] == 1 and len(log) > 10
    await eventually(lambda: read(database, f"raft_log WHERE log_index <= {log[-1][0]}", LOG), log, EQUAL_S)
    tasks = all_tasks(node)
    assert len(tasks) == 4 * (200 + 20 * 3 + 1)
    await eventually(lambda: read(database, "tasks", TASKS), tasks, EQUAL_S)

    async def differing_nodes() -> list[tuple[Any, Any]]:
        """Reads the API again each time, because a node's role and status can still change."""
        nodes = sorted([item[name] for name in NODES] for item in meaning(node.call("GET", "/cluster/nodes").raw)["nodes"])
        return [(shown, row) for shown, row in zip_longest(nodes, await read(database, "cluster_state", NODES)) if shown != row]

    await eventually(differing_nodes, [], EQUAL_S)
    assert await database.rows("SELECT count(*) FROM mirror_gap") == [(0,)]

"""Tests that the mirror fills the standard tables with what the API shows, and leaves other tables alone."""

import asyncio
import contextlib
import json
import random
from datetime import UTC, datetime, timedelta

import pytest

from taskquorum import AsyncClient, Task, TaskFailed
from tests.support.cluster import QUICK_ELECTIONS, Cluster
from tests.support.fleet import fleet_of, sibling
from tests.support.proxy import CutProxy
from tests.support.waiting import eventually

pytest.importorskip("asyncpg", reason="the extra `postgres` is not installed")

from taskquorum_server.mirror.schema import migrate
from taskquorum_server.mirror.session import MirrorError

from .test_steps import mirror, node  # noqa: F401

pytestmark = pytest.mark.cluster

TASKS = """
CREATE TABLE distributed_tasks (id UUID PRIMARY KEY, parent_task_id UUID, task_type VARCHAR(50) NOT NULL,
    task_data JSONB NOT NULL, status VARCHAR(50) NOT NULL, assigned_agent_id VARCHAR(255),
    created_at TIMESTAMP WITH TIME ZONE,
    started_at TIMESTAMP WITH TIME ZONE, completed_at TIMESTAMP WITH TIME ZONE, dependencies JSONB, priority INTEGER DEFAULT 0,
    retry_count INTEGER DEFAULT 0);"""
LOG = """
CREATE TABLE raft_log (log_index BIGINT PRIMARY KEY, term BIGINT NOT NULL, command_type VARCHAR(50) NOT NULL,
    command_data JSONB NOT NULL, committed BOOLEAN DEFAULT FALSE, timestamp TIMESTAMP WITH TIME ZONE DEFAULT NOW());"""
NODES = """
CREATE TABLE cluster_state (node_id VARCHAR(255) PRIMARY KEY, node_role VARCHAR(20) NOT NULL,
    last_heartbeat TIMESTAMP WITH TIME ZONE, status VARCHAR(20) NOT NULL, load_factor FLOAT DEFAULT 0.0, capabilities JSONB);"""
DEFINITIONS = """
SELECT table_name, column_name, data_type, character_maximum_length, is_nullable, column_default FROM information_schema.columns
WHERE table_schema = current_schema() AND table_name IN ('distributed_tasks', 'raft_log', 'cluster_state')
ORDER BY table_name, ordinal_position"""
TIMES = ("created_at", "started_at", "completed_at", "timestamp", "last_heartbeat")
DOCUMENTS = ("task_data", "dependencies", "command_data", "capabilities")
TYPES = "SELECT task_type FROM distributed_tasks ORDER BY task_type"
SECONDS_OFF = 'SELECT max(abs(extract(epoch FROM now() - "timestamp"))) < 300 FROM raft_log'


@pytest.fixture
def database(database):
    database.dsn += "&timezone=Asia/Shanghai"
    return database


def from_sql(row):
    converted = dict(row)
    for name, value in row.items():
        if value is not None and name in DOCUMENTS:
            converted[name] = json.loads(value)
        elif value is not None and name in ("id", "parent_task_id"):
            converted[name] = str(value)
    return converted


def from_api(item, names):
    return {name: datetime.fromisoformat(item[name]) if name in TIMES and item[name] else item[name] for name in names}


async def table(database, name):
    return [from_sql(row) for row in await database.session.fetch(f"SELECT * FROM {name} ORDER BY 1")]


async def caught_up(database):
    now = datetime.now(UTC)
    await database.shows(f"SELECT checked_at > '{now.isoformat()}' FROM mirror_status", [(True,)])


async def work(ctx, data):
    if data == "wrong":
        raise TaskFailed("the data is wrong")
    if data == "flaky" and ctx.attempt == 1:
        raise RuntimeError("the first attempt fails")
    if data == "parent":
        await ctx.call(sibling(ctx, "work", "child"))


async def run_workload(fleet, choice):
    """Completes twenty random tasks, some with retries, children or dependencies, and cancels one more."""
    client = fleet.client
    done = []
    for _ in range(20):
        data = choice.choice(["wrong", "flaky", "parent", None, {"text": "naïve 😀", "n": 1.5}])
        task = fleet.task("work", data, priority=choice.randrange(3), dependencies=choice.sample(done, min(len(done), 2)))
        task_id = (await client.submit(task)).id
        if (await client.wait(task_id)).status == "failed":
            await client.retry(task_id, data="corrected")
        assert (await client.wait(task_id)).status == "completed"
        done.append(task_id)
    await client.cancel((await client.submit(Task("nobody"))).id)


@pytest.mark.slow
async def test_every_column_equals_the_api_after_retries_kills_and_a_cut_link(database):
    await database.session.execute(TASKS + LOG + NODES)
    defined = await database.rows(DEFINITIONS)
    choice = random.Random(1)
    with contextlib.closing(CutProxy()) as links, Cluster(3, raft_address=links.address, timers=QUICK_ELECTIONS) as cluster:
        source = cluster.follower()
        servers = [source.url, *(one.url for one in cluster.nodes.values() if one is not source)]
        async with fleet_of(cluster, work) as fleet:
            async with mirror(database, cluster, servers):
                await run_workload(fleet, choice)
                leader = cluster.leader()
                leader.kill()
                await run_workload(fleet, choice)
            await asyncio.to_thread(cluster.restart, leader)
            async with mirror(database, cluster, servers):
                await caught_up(database)
                links.cut.add(source.name)
                await run_workload(fleet, choice)
                await fleet.client.submit(Task("nobody", "a long document " * 200_000))
                await caught_up(database)
                await compare_with_api(database, await asyncio.to_thread(cluster.leader))
    assert await database.rows(DEFINITIONS) == defined
    assert await database.rows("SELECT * FROM mirror_gap") == []


async def compare_with_api(database, leader):
    tasks = await table(database, "distributed_tasks")
    listed = leader.call("GET", "/tasks/distributed?limit=500").body["items"]
    assert len(tasks) == len(listed) > 64
    for row in tasks:
        assert row == from_api(leader.call("GET", f"/tasks/distributed/{row['id']}").body, row)

    entries = await table(database, "raft_log")
    assert [row["log_index"] for row in entries] == list(range(1, len(entries) + 1))
    for row in entries:
        [entry] = leader.call("GET", f"/cluster/raft-log?from={row['log_index']}&limit=1").body["items"]
        assert row == from_api(entry, row)

    async def differing_nodes():
        steady = ("node_id", "node_role", "status", "capabilities")
        shown = [from_api(one, steady) for one in leader.call("GET", "/cluster/status").body["nodes"]]
        return [row for row in await table(database, "cluster_state") if {name: row[name] for name in steady} not in shown]

    await eventually(differing_nodes, [])
    [row] = [row for row in await table(database, "cluster_state") if row["node_id"] == leader.name]
    assert abs(row["last_heartbeat"] - datetime.now(UTC)) < timedelta(minutes=1)
    assert 0 <= row["load_factor"] <= 1


async def test_the_option_creates_the_same_tables_as_the_users_statements(database):
    await database.session.execute(TASKS + LOG + NODES)
    defined = await database.rows(DEFINITIONS)
    await database.session.execute("DROP TABLE distributed_tasks, raft_log, cluster_state")
    await migrate(database.session, standard_tables=True)
    assert await database.rows(DEFINITIONS) == defined


@pytest.mark.slow
async def test_an_existing_mirror_adopts_tables_only_with_the_option(database, node):  # noqa: F811
    async with AsyncClient(node.servers) as client:
        await client.submit(Task("earlier"))
        async with mirror(database, node):
            await caught_up(database)
        await database.session.execute(f"DROP VIEW distributed_tasks; {TASKS}")
        async with mirror(database, node):
            await caught_up(database)
        assert await database.rows(TYPES) == []

        await database.session.execute("ALTER TABLE raft_log RENAME TO old_log")
        async with mirror(database, node, standard_tables=True):
            await database.shows(TYPES, [("earlier",)])
        async with mirror(database, node):
            await client.submit(Task("later"))
            await database.shows(TYPES, [("earlier",), ("later",)])
            await database.shows(SECONDS_OFF, [(True,)])
    assert await database.rows("SELECT min(log_index) FROM raft_commands") == await database.rows(
        "SELECT max(log_index) + 1 FROM old_log"
    )
    assert await database.rows("SELECT pg_typeof(last_heartbeat)::text FROM cluster_state") == [("timestamp without time zone",)]


async def test_the_view_returns_when_an_adopted_table_is_dropped(database, node):  # noqa: F811
    await migrate(database.session, standard_tables=True)
    await database.session.execute("DROP TABLE distributed_tasks")
    async with AsyncClient(node.servers) as client, mirror(database, node):
        await client.submit(Task("report"))
        await database.shows(TYPES, [("report",)])


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ("INSERT INTO cluster_state VALUES ('mine', 'leader', now(), 'up')", "cluster_state.*it is not empty"),
        ("ALTER TABLE raft_log DROP COLUMN term", "raft_log.*no column term"),
        ("ALTER TABLE raft_log DROP CONSTRAINT raft_log_pkey", "raft_log.*primary key is not log_index"),
        ("ALTER TABLE raft_log ADD COLUMN owner TEXT NOT NULL", "raft_log.*owner is NOT NULL"),
    ],
)
async def test_a_table_that_cannot_be_adopted_is_named_with_the_cause(database, change, cause):
    await database.session.execute(TASKS + LOG + NODES + change)
    with pytest.raises(MirrorError, match=cause):
        await migrate(database.session)
    assert await database.rows("SELECT to_regclass('tasks')") == [(None,)]


@pytest.mark.slow
async def test_a_users_rows_in_distributed_tasks_are_left_alone(database, node):  # noqa: F811
    await database.session.execute(f"{TASKS} INSERT INTO distributed_tasks VALUES ('{9:032x}', NULL, 'mine', '1', 'ready')")
    async with AsyncClient(node.servers) as client, mirror(database, node):
        await client.submit(Task("report"))
        await caught_up(database)
    assert await database.rows(TYPES) == [("mine",)]
    with pytest.raises(MirrorError, match="distributed_tasks cannot be adopted, because it is not empty"):
        await migrate(database.session, standard_tables=True)


@pytest.mark.slow
async def test_checked_at_stands_still_while_the_cluster_has_no_leader(database):
    checked_at = "SELECT checked_at FROM mirror_status"
    with Cluster(3, timers=QUICK_ELECTIONS) as cluster:
        async with mirror(database, cluster):
            await caught_up(database)
            cluster.follower().kill()
            cluster.leader().kill()
            await database.shows("SELECT count(*) FROM cluster_state WHERE node_role = 'leader' AND status = 'healthy'", [(0,)])
            await asyncio.sleep(3)
            before = await database.rows(checked_at)
            await asyncio.sleep(5)
            assert await database.rows(checked_at) == before

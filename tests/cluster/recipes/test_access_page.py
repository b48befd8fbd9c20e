"""Replaces the CA as docs/operations/access.md describes, without restarting any program that uses the cluster."""

import asyncio
import contextlib
import importlib.util
import json
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from taskquorum.common.tls import trusting
from tests.cluster.recipes import manual
from tests.cluster.recipes.deployment import MACHINES, TASKQUORUM, Deployment
from tests.cluster.recipes.workload import AGENT, Workload
from tests.support.postgres import Postgres, programs
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]

POOLED = "pooled"


@pytest.fixture
def mirror_dsn(deployment: Deployment, workload: Workload, tmp_path: Path) -> Iterator[str | None]:
    """Runs the mirror and returns the DSN of its database, or None if PostgreSQL or its driver is not installed."""
    if programs() is None or importlib.util.find_spec("asyncpg") is None:
        yield None
        return
    environment = workload.environment | {"TASKQUORUM_TOKEN": deployment.admin_token}
    with Postgres() as postgres, Process([*TASKQUORUM, "mirror", "--dsn", postgres.dsn], tmp_path / "mirror.log", environment):
        yield postgres.dsn


@pytest.fixture
def pool(workload: Workload, tmp_path: Path) -> Iterator[Process]:
    """A pool whose agents leave after one task, so that every task needs the pool process."""
    file = tmp_path / "pool.yaml"
    command = [*AGENT, "--task-type", POOLED]
    file.write_text(
        json.dumps({"name": "local", "task_types": [POOLED], "command": command, "maximum": 1, "agent": {"tasks": 1}})
    )
    pool_command = [sys.executable, "-m", "tests.cluster.recipes.local_pool", str(file)]
    with Process(pool_command, tmp_path / "pool.log", workload.environment) as process:
        yield process


async def mirrored_tasks(dsn: str) -> set[str]:
    """Returns the ids of the completed tasks in the mirror's table."""
    import asyncpg

    session = await asyncpg.connect(dsn)
    try:
        with contextlib.suppress(asyncpg.UndefinedTableError):
            return {row["id"] for row in await session.fetch("SELECT id::text FROM tasks WHERE status = 'completed'")}
        return set()
    finally:
        await session.close()


def check_mirror(dsn: str | None, workload: Workload) -> None:
    if dsn is not None:
        acknowledged = set(workload.acknowledged.values())
        until(lambda: asyncio.run(mirrored_tasks(dsn)) == acknowledged, "the mirror has copied every task")


def distribute_ca(deployment: Deployment, pem: str) -> None:
    """Gives a CA file to all nodes and clients, and restarts the nodes one at a time."""
    deployment.ca.write_text(pem)
    for name, node in deployment.nodes.items():
        (deployment.etc(name) / "ca.pem").write_text(pem)
        node.tls = trusting(deployment.ca)
    for name in MACHINES:
        deployment.restart(name)


@pytest.mark.slow
def test_an_agent_a_client_a_pool_and_the_mirror_follow_a_new_ca(
    deployment: Deployment, workload: Workload, pool: Process, mirror_dsn: str | None
) -> None:
    [create_certificates] = manual.commands("access.md", "The CA certificate")
    workload.check_service(POOLED)
    check_mirror(mirror_dsn, workload)
    workload.hold()
    with workload.submitting():
        deployment.run(create_certificates)
        new_ca = deployment.directory / "new-certs/ca.pem"
        distribute_ca(deployment, deployment.ca.read_text() + new_ca.read_text())

        for name, node in deployment.nodes.items():
            deployment.copy_certificate(name, "new-certs")
            node.tls = trusting(new_ca)
        # The test now trusts only the new CA, so a node is ready once it has reloaded its certificate.
        deployment.wait_ready()
        workload.check_service()

        distribute_ca(deployment, new_ca.read_text())

    workload.check_service(POOLED)
    workload.check_undisturbed()
    check_mirror(mirror_dsn, workload)
    assert [process.log_tail() for process in (*workload.agents, pool) if not process.alive] == []

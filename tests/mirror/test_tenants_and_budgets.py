"""Tests the columns `tenant` and `budget` of mirrored tasks, and the migration that adds them."""

import pytest

from taskquorum import AsyncClient, Task
from tests.support.cluster import Cluster

from .conftest import Database
from .test_steps import mirror, node  # noqa: F401

pytestmark = pytest.mark.cluster

TASKS = "SELECT task_type, tenant, budget FROM tasks ORDER BY task_type"
LISTINGS = "SELECT tenants_to_list FROM mirror_status"
UNDO_MIGRATION = """
    ALTER TABLE tasks DROP COLUMN tenant, DROP COLUMN budget;
    ALTER TABLE mirror_cursor DROP COLUMN checked_at CASCADE;
    DELETE FROM mirror_schema WHERE version >= 6"""


async def test_new_and_existing_rows_get_their_tenant_and_budget(database: Database, node: Cluster) -> None:  # noqa: F811
    expected = [("free", "acme", None), ("paid", "default", "support/ada")]
    node.leader().call("PUT", "/tenants/acme", {})
    async with AsyncClient(node.servers) as client, mirror(database, node):
        await client.put_budget("support", each={"tokens": 10})
        await client.submit(Task("free", tenant="acme"))
        await database.shows(TASKS, expected[:1])
        await database.shows(LISTINGS, [(0,)])
        await client.submit(Task("paid", budget="support/ada"))
        await database.shows(TASKS, expected)

    await database.session.execute(UNDO_MIGRATION)
    await database.session.execute(f"INSERT INTO tasks (id, task_type) VALUES ('{9:032x}', 'deleted')")
    async with mirror(database, node):
        await database.shows(TASKS, [("deleted", None, None), *expected])


async def test_the_existing_tasks_of_a_tenant_without_limits_are_mirrored(database: Database, node: Cluster) -> None:  # noqa: F811
    async with AsyncClient(node.servers) as client:
        await client.create_token(["submit"], tenant="idle")
        await client.submit(Task("report", tenant="research"))
    assert node.leader().call("GET", "/tasks/tenants").body == {"items": ["research"], "next_cursor": None}
    assert node.leader().call("GET", "/tasks/tenants?cursor=research").body["items"] == []
    async with mirror(database, node):
        await database.shows(TASKS, [("report", "research", None)])

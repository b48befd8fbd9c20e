"""Tests the view `distributed_tasks` on a real PostgreSQL."""

import json
from datetime import UTC, datetime
from uuid import UUID

import pytest

pytest.importorskip("asyncpg", reason="the extra `postgres` is not installed")

from taskquorum_server.mirror import schema

from .conftest import Database
from .test_loop import Scripted, mirroring, task

STATUS = "SELECT status FROM distributed_tasks"


@pytest.fixture
def cluster() -> Scripted:
    made = Scripted()
    made.tasks["default"] = [task(1, "ready")]
    return made


async def test_the_view_has_exactly_the_documented_columns(database: Database) -> None:
    await schema.migrate(database.session)
    query = await database.session.prepare("SELECT * FROM distributed_tasks")
    assert [(column.name, column.type.name) for column in query.get_attributes()] == [
        ("id", "uuid"),
        ("parent_task_id", "uuid"),
        ("task_type", "varchar"),
        ("task_data", "jsonb"),
        ("status", "varchar"),
        ("assigned_agent_id", "varchar"),
        ("created_at", "timestamptz"),
        ("started_at", "timestamptz"),
        ("completed_at", "timestamptz"),
        ("dependencies", "jsonb"),
        ("priority", "int4"),
        ("retry_count", "int4"),
    ]


async def test_times_and_dependencies_are_correct_in_another_time_zone(
    database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch
) -> None:
    times = {"started_at": "2026-11-24T13:00:00.000001Z", "completed_at": "2026-11-24T14:00:00.000001Z"}
    created, started, completed = (datetime(2026, 11, 24, hour, 0, 0, 1, UTC) for hour in (12, 13, 14))
    dependencies = [str(UUID(int=1))]
    cluster.tasks["default"].append(task(2, "completed", dependencies=dependencies, **times))
    await database.session.execute("SET TIME ZONE 9")
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(
            "SELECT created_at, started_at, completed_at, dependencies FROM distributed_tasks ORDER BY id",
            [(created, None, None, "[]"), (created, started, completed, json.dumps(dependencies))],
        )


@pytest.mark.parametrize("version", [2, 3, 4])
async def test_a_database_of_an_earlier_release_gets_the_view(database: Database, version: int) -> None:
    await database.session.execute("".join(schema.MIGRATIONS[:version]))
    await database.session.execute(f"""
        CREATE TABLE mirror_schema AS SELECT generate_series(1, {version}) AS version, now() AS applied_at;
        INSERT INTO tasks (id, status) VALUES ('{9:032x}', 'completed')""")
    await schema.migrate(database.session)
    assert await database.rows(STATUS) == [("completed",)]


async def test_the_view_survives_a_restart_and_a_new_listing(
    database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STATUS, [("ready",)])
    await database.session.execute(f"CREATE VIEW report AS {STATUS}")
    cluster.revision, cluster.oldest, cluster.tasks["default"] = 50, 40, [task(1, "completed")]
    async with mirroring(database, cluster, monkeypatch):
        await database.shows("SELECT * FROM report", [("completed",)])
    assert "was not created" not in caplog.text


async def test_a_rebuilt_schema_has_the_view(database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch) -> None:
    await schema.migrate(database.session)
    name = await database.session.fetchval("SELECT current_schema()")
    await database.session.execute(f"DROP SCHEMA {name} CASCADE; CREATE SCHEMA {name}")
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STATUS, [("ready",)])


@pytest.mark.parametrize("kind", ["TABLE", "VIEW", "MATERIALIZED VIEW"])
async def test_a_users_object_keeps_the_name_until_it_is_renamed(
    database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, kind: str
) -> None:
    await database.session.execute(f"CREATE {kind} distributed_tasks AS SELECT 'mine' AS note")
    async with mirroring(database, cluster, monkeypatch):
        await database.shows("SELECT status FROM tasks", [("ready",)])
    assert await database.rows("SELECT * FROM distributed_tasks") == [("mine",)]
    assert 'was not created: relation "distributed_tasks" already exists' in caplog.text

    await database.session.execute(f"ALTER {kind} distributed_tasks RENAME TO mine")
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STATUS, [("ready",)])

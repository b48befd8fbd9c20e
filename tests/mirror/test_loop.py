"""Tests the mirror with a real PostgreSQL and a scripted cluster, including compaction and competing mirrors."""

import asyncio
import json
import re
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from taskquorum.errors import GoneError
from taskquorum_server.features.tasks.rows import ForgottenTask, LogRow, TaskRow
from tests.support.waiting import eventually

from .conftest import Database

pytest.importorskip("asyncpg", reason="the extra `postgres` is not installed")

from taskquorum_server.mirror import loop
from taskquorum_server.mirror.schema import MirrorError, migrate
from taskquorum_server.mirror.source import ClusterView, NodeRow, TaskPage
from taskquorum_server.mirror.steps import StepPage
from taskquorum_server.mirror.writer import Place, Writer

TIMES = {"created_at": "2026-11-24T12:00:00.000001Z", "started_at": None, "completed_at": None}
COLUMNS = {"parent_task_id": None, "task_type": "t", "task_data": None, "assigned_agent_id": None, **TIMES}


def task(number: int, status: str, tenant: str = "default", **columns: Any) -> TaskRow:
    shown = COLUMNS | {"dependencies": [], "priority": 0, "retry_count": 0, "status": status, "tenant": tenant} | columns
    return msgspec.json.decode(json.dumps(shown | {"id": f"{number:032x}"}), type=TaskRow)


def entry(index: int, data: bytes = b"null") -> LogRow:
    return LogRow(index, 1, "submit", msgspec.Raw(data), True, None)


class Scripted:
    """A scripted cluster whose log starts at `first` and whose changes start at `oldest`. Call `go` after adding to either."""

    def __init__(self) -> None:
        self.first, self.log = 1, list[int]()
        self.oldest = 1
        self.told: list[tuple[int, list[TaskRow], list[ForgottenTask]]] = []
        self.tasks: dict[str, list[TaskRow]] = {"default": []}
        self.revision = 0
        self.recorded: dict[str, StepPage] = {}
        """The steps of each task, keyed by the last digit of the task id."""
        self.steps_read: list[tuple[str, int]] = []
        self.answers_steps = asyncio.Event()
        self.answers_steps.set()
        self._moved = asyncio.Event()

    def go(self) -> None:
        self._moved.set()
        self._moved = asyncio.Event()

    async def view(self) -> ClusterView:
        return ClusterView("c1", [])

    async def tenants(self) -> list[str]:
        return []

    async def page(self, tenant: str, cursor: str | None) -> TaskPage:
        """Returns a page with one task."""
        at = int(cursor or 0)
        items = self.tasks.get(tenant, [])
        return TaskPage(items[at : at + 1], str(at + 1) if at + 1 < len(items) else None, self.revision)

    async def steps(self, task_id: str, after: int) -> StepPage | None:
        """Returns a page with at most two steps."""
        self.steps_read.append((task_id[-1], after))
        if (whole := self.recorded.get(task_id[-1])) is None:
            return None
        items = [step for step in whole.items if step.number > after]
        await self.answers_steps.wait()
        return msgspec.structs.replace(whole, items=items[:2], next_after=items[1].number if items[2:] else None)

    async def entries(self, start: int) -> AsyncGenerator[list[LogRow]]:
        while True:
            if start < self.first:
                raise GoneError("compacted", oldest=self.first)
            if rows := [index for index in self.log if index >= start]:
                yield [entry(index) for index in rows]
                start = rows[-1] + 1
            else:
                await self._moved.wait()

    async def changes(self, start: int) -> AsyncGenerator[tuple[list[TaskRow], list[ForgottenTask], int]]:
        while True:
            if start < self.oldest:
                raise GoneError("compacted", oldest=self.oldest)
            moved = self._moved
            for revision, items, forgotten in [told for told in self.told if told[0] >= start]:
                yield items, forgotten, revision
                start = revision + 1
            await moved.wait()


@asynccontextmanager
async def mirroring(database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Place]:
    monkeypatch.setattr(loop, "Source", lambda link: cluster)
    place = Place()
    running = asyncio.create_task(loop.keep_current(database.dsn, "http://nowhere", place))
    try:
        yield place
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


STATUSES = "SELECT right(id::text, 1), status FROM tasks ORDER BY id"
GAPS = "SELECT table_name, first, last FROM mirror_gap ORDER BY table_name"


async def test_a_log_that_was_compacted_leaves_a_gap(database: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """Entries 4 to 6 are compacted while the mirror is stopped. It records them as a gap and continues with entries 7 and 8."""
    cluster = Scripted()
    cluster.log = [1, 2, 3]
    async with mirroring(database, cluster, monkeypatch):
        await database.shows("SELECT log_index FROM raft_log ORDER BY 1", [(1,), (2,), (3,)])
    cluster.first, cluster.log = 7, [7, 8]
    async with mirroring(database, cluster, monkeypatch) as place:
        await database.shows("SELECT log_index FROM raft_log ORDER BY 1", [(1,), (2,), (3,), (7,), (8,)])

        async def log_index() -> int:
            """The rows become visible before the mirror receives the response to its commit."""
            return place.log_index

        await eventually(log_index, 8)
    assert await database.rows(GAPS) == [("raft_log", 4, 6)]


async def test_tasks_are_listed_again_when_their_changes_were_compacted(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    """While the mirror is stopped, task 1 completes, task 2 is submitted, and the cluster deletes task 9.

    The mirror lists tasks 1 and 2 again and records the gap. It keeps the row of the deleted task.
    """
    cluster = Scripted()
    cluster.revision, cluster.tasks["default"] = 5, [task(1, "running"), task(9, "completed")]
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STATUSES, [("1", "running"), ("9", "completed")])
        await database.shows("SELECT listed FROM mirror_tenant", [(True,)])
    cluster.revision, cluster.oldest = 50, 40
    cluster.tasks["default"] = [task(2, "ready"), task(1, "completed")]
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STATUSES, [("1", "completed"), ("2", "ready"), ("9", "completed")])
        cluster.told = [(51, [task(2, "running")], [])]
        cluster.go()
        await database.shows(STATUSES, [("1", "completed"), ("2", "running"), ("9", "completed")])
    assert await database.rows(GAPS) == [("tasks", 6, 50)]


async def test_a_newly_seen_tenants_tasks_are_listed(database: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    """The cluster has no complete list of tenants, so the first change in a tenant makes the mirror fetch its older tasks."""
    cluster = Scripted()
    cluster.tasks["quiet"] = [task(3, "ready", "quiet"), task(1, "completed", "quiet")]
    async with mirroring(database, cluster, monkeypatch):
        await database.shows("SELECT tenant, listed FROM mirror_tenant", [("default", True)])
        cluster.told = [(1, [task(3, "ready", "quiet")], [])]
        cluster.go()
        await database.shows(STATUSES, [("1", "completed"), ("3", "ready")])


async def test_a_task_deleted_before_it_was_read_still_gets_its_final_status(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    last = msgspec.Raw(b'{"parent_task_id":null,"task_type":"t","status":"failed","assigned_agent_id":"a"}')
    gone = [ForgottenTask(f"{number:032x}", "2026-11-24T12:00:09Z", last) for number in (1, 2)]
    cluster = Scripted()
    cluster.told = [(1, [task(1, "running", task_data={"kept": 1})], []), (2, [], gone)]
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STATUSES, [("1", "failed"), ("2", "failed")])
    columns = "task_data, assigned_agent_id, completed_at::text, retry_count"
    ended = ("a", "2026-11-24 12:00:09")
    assert await database.rows(f"SELECT {columns} FROM tasks ORDER BY id") == [('{"kept": 1}', *ended, 0), (None, *ended, None)]


async def test_a_second_mirror_waits_for_the_first(database: Database) -> None:
    """The second mirror waits for the lock, and then continues from the position that the first mirror reached."""
    first = await Writer.open(database.dsn, Place())
    await first.resume("c1")
    second = asyncio.create_task(Writer.open(database.dsn, Place()))
    waiting = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
    await database.shows(waiting, [(1,)])
    await first.add_entries([entry(1)])
    assert not second.done()
    first.close()
    async with asyncio.timeout(10):
        writer = await second
    await writer.resume("c1")
    assert writer.place.log_index == 1
    with pytest.raises(MirrorError, match="mirrors cluster c1, but the servers belong to cluster c2"):
        await writer.resume("c2")
    writer.close()


async def test_a_number_that_jsonb_refuses_does_not_stop_the_batch(database: Database) -> None:
    writer = await Writer.open(database.dsn, Place())
    await writer.resume("c1")
    await writer.add_entries([entry(1, b'{"a": 1e200000, "b": [0.10]}'), entry(2, b'{"a": 1}'), entry(3)])
    stored = [("""{"a": "1e200000", "b": [0.10]}""",), ('{"a": 1}',), (None,)]
    assert await database.rows("SELECT command_data FROM raft_log ORDER BY log_index") == stored
    writer.close()


async def test_existing_tables_of_another_application_are_left_alone(database: Database) -> None:
    await database.session.execute("CREATE TABLE tasks (id INTEGER)")
    with pytest.raises(MirrorError, match=r'"tasks" already exists.*search_path'):
        await migrate(database.session)
    assert await database.rows("SELECT to_regclass('raft_log')") == [(None,)]


async def test_the_sql_examples_in_the_manual_run(database: Database) -> None:
    page = (Path(__file__).parents[2] / "docs" / "operations" / "mirror.md").read_text()
    questions = re.findall(r"```sql\n(.*?)```", page, re.S)
    assert len(questions) >= 5
    await migrate(database.session)
    for question in questions:
        await database.session.execute(question)


@pytest.mark.parametrize("trouble", ["cut off", "silent"])
async def test_nodes_are_unknown_while_no_server_has_a_current_view(
    database: Database, monkeypatch: pytest.MonkeyPatch, trouble: str
) -> None:
    is_well = asyncio.Event()

    class Troubled(Scripted):
        async def view(self) -> ClusterView:
            if trouble == "silent":
                await is_well.wait()
            status, leader = ("healthy", "n1") if is_well.is_set() else ("down", None)
            columns = ("n1", "leader", None, status, None, None)
            return ClusterView("c1", [NodeRow(*(msgspec.Raw(json.dumps(column)) for column in columns))], leader)

    monkeypatch.setattr(loop, "NODES_INTERVAL_S", 0.05)
    monkeypatch.setattr(loop, "VIEW_S", 0.2)
    is_well.set()
    async with mirroring(database, Troubled(), monkeypatch):
        await database.shows("SELECT status FROM cluster_state", [("healthy",)])
        is_well.clear()
        await database.shows("SELECT status FROM cluster_state", [("unknown",)])
        is_well.set()
        await database.shows("SELECT status FROM cluster_state", [("healthy",)])

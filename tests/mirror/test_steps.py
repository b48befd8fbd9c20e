"""Tests the `task_steps` table on a real PostgreSQL, both with a real node and agent and with a scripted cluster."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest

from taskquorum import Context, TaskFailed
from tests.support.cluster import Cluster
from tests.support.fleet import Fleet, double, fleet_of, sibling
from tests.support.waiting import eventually

from .conftest import Database

pytest.importorskip("asyncpg", reason="the extra `postgres` is not installed")

from taskquorum_server.mirror import loop, schema
from taskquorum_server.mirror.source import Source
from taskquorum_server.mirror.steps import StepPage
from taskquorum_server.mirror.writer import Place

from .test_loop import Scripted, mirroring, task

STEPS = "SELECT name, status, result FROM task_steps ORDER BY task_id, number"
DUE = "SELECT tasks_with_steps_to_read FROM mirror_status"


# ---- a real node ---------------------------------------------------------------------------------


@pytest.fixture
def node() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


@asynccontextmanager
async def mirror(database: Database, cluster: Cluster, servers=None, **options) -> AsyncIterator[None]:
    running = asyncio.create_task(loop.keep_current(database.dsn, servers or cluster.servers, Place(), **options))
    try:
        yield
    finally:
        if not running.cancel():
            running.result()
        await asyncio.gather(running, return_exceptions=True)


async def equals_api(database: Database, fleet: Fleet, task_id: str) -> None:
    """Waits until the task's rows in `task_steps` match the API."""
    query = f"""
        SELECT jsonb_strip_nulls(jsonb_build_object(
            'number', number, 'name', name, 'key', key, 'n', n, 'status', status, 'epoch', epoch, 'result', result, 'cost', cost,
            'kind', kind, 'child_id', child_task_id, 'at', to_char(recorded_at, 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'),
            'error', CASE WHEN status = 'failed' THEN jsonb_build_object('code', error_code, 'message', error_message) END))
        FROM task_steps WHERE task_id = '{task_id}' ORDER BY number"""

    async def read() -> list[Any]:
        return [json.loads(text) for (text,) in await database.rows(query)]

    mirrored = ("number", "name", "key", "n", "kind", "status", "epoch", "result", "cost", "child_id", "at", "error")
    shown = [{name: step[name] for name in mirrored if step.get(name) is not None} for step in await fleet.client.steps(task_id)]
    for step in shown:
        step.get("error", {}).pop("details", None)
    assert shown
    await eventually(read, shown)


@pytest.mark.cluster
async def test_steps_match_the_api_before_and_after_a_retry(database: Database, node: Cluster) -> None:
    """A step with a cost, a child, a sleep and a failing step each get a row. A retry that skips that step clears its error."""

    async def ask(ctx: Context) -> dict[str, str]:
        ctx.add_cost(tokens=7)
        return {"text": 'é "\\" \n'}

    async def refuse() -> None:
        raise TaskFailed("refused", "it's over", retryable=False)

    async def work(ctx: Context, way: str) -> None:
        await ctx.step("ask", ask, ctx, estimate={"tokens": 9})
        await ctx.call(sibling(ctx, "double", 21, name="child"))
        await ctx.sleep(0.01)
        await (ctx.step("send", refuse, key="k") if way == "fail" else ctx.effect("post", int, 1))

    async with mirror(database, node), fleet_of(node, work, double) as fleet:
        failed = await fleet.run("work", "fail")
        await equals_api(database, fleet, failed.id)
        assert await database.rows("SELECT name, cost, error_code FROM task_steps ORDER BY number") == [
            ("ask", '{"tokens": 7}', None), ("child", None, None), ("sleep", None, None), ("send", None, "refused"),
        ]  # fmt: skip
        await fleet.client.retry(failed.id, data="succeed")
        await fleet.reaches(failed.id, "completed")
        await equals_api(database, fleet, failed.id)
        assert await database.rows("SELECT name, status, reopened, error_code FROM task_steps ORDER BY number") == [
            ("ask", "completed", False, None), ("child", "completed", False, None), ("sleep", "completed", False, None),
            ("send", "open", True, None), ("post", "completed", False, None),
        ]  # fmt: skip


@pytest.mark.cluster
@pytest.mark.slow
async def test_steps_are_added_and_deleted_without_a_task_event(database: Database, node: Cluster) -> None:
    """The table follows one attempt as it starts an effect, finishes it, deletes its steps and reuses the effect's name."""
    go_on = asyncio.Semaphore(0)

    async def work(ctx: Context, data: None) -> None:
        await go_on.acquire()
        await ctx.effect("post", go_on.acquire)
        await go_on.acquire()
        await ctx.save_checkpoint(1, forget_steps=True)
        await go_on.acquire()
        await ctx.step("post", int, 2)
        await go_on.acquire()

    async with mirror(database, node), fleet_of(node, work) as fleet:
        await fleet.client.submit(fleet.task("work"))
        await database.shows("SELECT status FROM tasks", [("running",)])
        for rows in ([("post", "begun", None)], [("post", "completed", "true")], [], [("post", "completed", "2")]):
            go_on.release()
            await database.shows(STEPS, list(rows))


@pytest.mark.cluster
async def test_a_finished_child_is_mirrored_while_its_parent_waits_for_another(database: Database, node: Cluster) -> None:
    go_on = asyncio.Event()

    async def slow(ctx: Context, data: None) -> int:
        await go_on.wait()
        return 5

    async def work(ctx: Context, data: None) -> None:
        await ctx.gather(sibling(ctx, "slow", name="slow"), sibling(ctx, "nobody", name="never"))

    async with mirror(database, node), fleet_of(node, work, slow) as fleet:
        parent = await fleet.client.submit(fleet.task("work"))
        await database.shows(f"SELECT status FROM tasks WHERE id = '{parent.id}'", [("waiting",)])
        await database.shows(STEPS, [("slow", "called", None), ("never", "called", None)])
        await database.shows(DUE, [(0,)])
        go_on.set()
        await database.shows(STEPS, [("never", "called", None), ("slow", "completed", "5")])


@pytest.mark.cluster
@pytest.mark.slow
async def test_each_step_of_a_thousand_rounds_is_read_once(
    database: Database, node: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The task pauses after every 100 steps until the table catches up, so the mirror reads the steps in many rounds."""
    monkeypatch.setattr(loop, "STEPS_INTERVAL_S", 0.0)
    sent: list[int] = []

    class Counting(Source):
        async def steps(self, task_id: str, after: int) -> StepPage | None:
            page = await super().steps(task_id, after)
            sent.extend(step.number for step in (page.items if page else ()))
            return page

    async def work(ctx: Context, rounds: int) -> None:
        for number in range(1, rounds + 1):
            await ctx.step("round", int, number)
            if number % 100 == 0:
                await database.shows("SELECT count(*) FROM task_steps", [(number,)])

    monkeypatch.setattr(loop, "Source", Counting)
    async with mirror(database, node), fleet_of(node, work) as fleet:
        done = await fleet.run("work", 1_000)
        await database.shows("SELECT status FROM tasks", [("completed",)])
        await database.shows(DUE, [(0,)])
        await equals_api(database, fleet, done.id)
    assert sent == list(range(1, 1_001))


# ---- a scripted cluster --------------------------------------------------------------------------


def recorded(*steps: tuple[str, str], generation: int = 0, submit_revision: int = 1) -> StepPage:
    """Builds a page of completed steps from (name, result) pairs, which are inserted into the JSON unescaped."""
    fields = '"key": "", "n": 0, "status": "completed", "epoch": 1, "at": "2026-11-24T12:00:00Z"'
    items = ",".join(
        f'{{"number": {at}, "name": "{name}", "result": {result}, {fields}}}' for at, (name, result) in enumerate(steps, 1)
    )
    page = f'{{"generation": {generation}, "submit_revision": {submit_revision}, "items": [{items}], "next_after": null}}'
    return msgspec.json.decode(page, type=StepPage)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Scripted:
    """Provides a scripted cluster in which task 1 is running and has recorded the step `a`."""
    monkeypatch.setattr(loop, "STEPS_INTERVAL_S", 0.0)
    made = Scripted()
    made.tasks["default"] = [task(1, "running", steps={"count": 1})]
    made.recorded["1"] = recorded(("a", "1"))
    return made


async def steps_were_asked_for(cluster: Scripted) -> bool:
    return bool(cluster.steps_read)


async def test_an_older_schema_is_upgraded_and_gets_the_steps_of_its_tasks(
    database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A database at schema version 2 keeps its rows, and receives the steps in pages even though no task changes."""
    with monkeypatch.context() as older:
        older.setattr(schema, "MIGRATIONS", schema.MIGRATIONS[:2])
        await schema.migrate(database.session)
    await database.session.execute(f"""
        INSERT INTO mirror_cursor VALUES ('c1', 0, 0);
        INSERT INTO mirror_tenant VALUES ('default', true, NULL);
        INSERT INTO tasks (id, status) VALUES ('{9:032x}', 'completed');
        CREATE VIEW of_a_user AS SELECT * FROM mirror_status""")
    cluster.tasks["default"].append(task(2, "ready"))
    cluster.recorded["1"] = recorded(*((name, "1") for name in "abcde"))
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STEPS, [(name, "completed", "1") for name in "abcde"])
        await database.shows(DUE, [(0,)])
    assert cluster.steps_read == [("1", 0), ("1", 2), ("1", 4)], "steps must not be requested for a task that has none"
    assert await database.rows("SELECT (SELECT count(*) FROM tasks), gaps FROM of_a_user") == [(3, 0)]


async def test_an_interrupted_read_of_steps_is_resumed_after_a_restart(
    database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The mirror stops between writing a task and reading its steps. The next run reads them, though the task never changes."""
    cluster.answers_steps.clear()
    async with mirroring(database, cluster, monkeypatch):
        await eventually(lambda: steps_were_asked_for(cluster), True)
    cluster.answers_steps.set()
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STEPS, [("a", "completed", "1")])


async def test_a_change_during_a_read_is_read_too(database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.answers_steps.clear()
    async with mirroring(database, cluster, monkeypatch):
        await eventually(lambda: steps_were_asked_for(cluster), True)
        cluster.recorded["1"] = recorded(("a", "1"), ("b", "2"))
        cluster.told = [(1, [task(1, "completed", steps={"count": 2})], [])]
        cluster.go()
        await database.shows("SELECT status FROM tasks", [("completed",)])
        cluster.answers_steps.set()
        await database.shows(STEPS, [("a", "completed", "1"), ("b", "completed", "2")])


async def test_steps_outlast_retention_until_the_id_is_used_again(
    database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STEPS, [("a", "completed", "1")])
        del cluster.recorded["1"]
        cluster.told = [(1, [task(1, "completed", steps={"count": 1})], [])]
        cluster.go()
        await database.shows("SELECT status, tasks_with_steps_to_read FROM tasks, mirror_status", [("completed", 0)])
        assert await database.rows(STEPS) == [("a", "completed", "1")]
        cluster.recorded["1"] = recorded(submit_revision=2)
        cluster.told.append((2, [task(1, "ready", created_at="2026-11-25T12:00:00Z")], []))
        cluster.go()
        await database.shows(STEPS, [])


async def test_values_that_postgresql_cannot_store_do_not_stop_the_mirror(
    database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.recorded["1"] = recorded((r"a\u0000", "0"), (r"a\ufffd", "1e200000"), ("b", r'"\u0000"'))
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STEPS, [("a\ufffd", "completed", '"1e200000"'), ("b", "completed", '"\ufffd"')])

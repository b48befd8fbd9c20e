"""The table `task_steps` against a real PostgreSQL: with a real node and agent, and with a cluster that a test writes down."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest

from taskquorum import Context, TaskFailed
from testkit.cluster import Cluster
from testkit.fleet import Fleet, double, fleet_of, sibling

from .conftest import Database, eventually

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
async def mirror(database: Database, cluster: Cluster) -> AsyncIterator[None]:
    running = asyncio.create_task(loop.keep_current(database.dsn, cluster.servers, Place()))
    try:
        yield
    finally:
        if not running.cancel():
            running.result()
        await asyncio.gather(running, return_exceptions=True)


async def equals_api(database: Database, fleet: Fleet, task_id: str) -> None:
    """Waits until the task's rows are what the API answers."""
    query = f"""
        SELECT jsonb_strip_nulls(jsonb_build_object(
            'number', number, 'name', name, 'key', key, 'n', n, 'status', status, 'epoch', epoch, 'result', result, 'cost', cost,
            'child_id', child_task_id, 'at', to_char(recorded_at, 'YYYY-MM-DD"T"HH24:MI:SS.US"Z"'),
            'error', CASE WHEN status = 'failed' THEN jsonb_build_object('code', error_code, 'message', error_message) END))
        FROM task_steps WHERE task_id = '{task_id}' ORDER BY number"""

    async def read() -> list[Any]:
        return [json.loads(text) for (text,) in await database.rows(query)]

    unmirrored = ("revision", "until_cluster_us")
    shown = [{name: step[name] for name in step if name not in unmirrored} for step in await fleet.client.steps(task_id)]
    assert shown
    await eventually(read, shown, 20)


@pytest.mark.cluster
async def test_steps_are_what_the_api_answers_also_after_a_retry(database: Database, node: Cluster) -> None:
    """a paid call, a child, a sleep and a step that fails → a row each; a retry that goes another way → the error is gone"""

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
        assert await database.rows("SELECT name FROM task_steps ORDER BY number") == [("ask",), ("child",), ("sleep",), ("post",)]


@pytest.mark.cluster
async def test_steps_arrive_and_are_forgotten_while_their_task_has_no_event(database: Database, node: Cluster) -> None:
    """one attempt begins an effect, ends it, forgets its steps, and records one of the same name → the table shows each stage"""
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
async def test_a_child_that_ends_shows_while_its_parent_waits_for_another(database: Database, node: Cluster) -> None:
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
async def test_each_step_of_a_thousand_rounds_is_read_once(
    database: Database, node: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """1,000 steps, and after every hundredth the task waits until the table has it → 1,000 steps were sent to the mirror"""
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


# ---- a cluster that a test writes down -----------------------------------------------------------


def recorded(*steps: tuple[str, str], generation: int = 0, submit_revision: int = 1) -> StepPage:
    """Completed steps, each by its name and result as JSON texts."""
    fields = '"key": "", "n": 0, "status": "completed", "epoch": 1, "at": "2026-11-24T12:00:00Z"'
    items = ",".join(
        f'{{"number": {at}, "name": "{name}", "result": {result}, {fields}}}' for at, (name, result) in enumerate(steps, 1)
    )
    page = f'{{"generation": {generation}, "submit_revision": {submit_revision}, "items": [{items}], "next_after": null}}'
    return msgspec.json.decode(page, type=StepPage)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Scripted:
    """Task 1 runs and has the step `a`."""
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
    """a database of schema 2 has listed all tasks, and none changes → its rows stay, and the steps arrive in pages"""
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
    assert cluster.steps_read == [("1", 0), ("1", 2), ("1", 4)], "nothing is asked of a task without steps"
    assert await database.rows("SELECT (SELECT count(*) FROM tasks), gaps FROM of_a_user") == [(3, 0)]


async def test_a_read_that_is_cut_off_is_made_up_for(
    database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch
) -> None:
    """the mirror stops between a task's row and its steps, and the task never changes again → the next mirror reads them"""
    cluster.answers_steps.clear()
    async with mirroring(database, cluster, monkeypatch):
        await eventually(lambda: steps_were_asked_for(cluster), True, 10)
    cluster.answers_steps.set()
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STEPS, [("a", "completed", "1")])


async def test_a_change_during_a_read_is_read_too(database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.answers_steps.clear()
    async with mirroring(database, cluster, monkeypatch):
        await eventually(lambda: steps_were_asked_for(cluster), True, 10)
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


async def test_what_postgresql_cannot_hold_does_not_stop_the_mirror(
    database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.recorded["1"] = recorded((r"a\u0000", "0"), (r"a\ufffd", "1e200000"), ("b", r'"\u0000"'))
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(STEPS, [("a\ufffd", "completed", '"1e200000"'), ("b", "completed", '"\ufffd"')])

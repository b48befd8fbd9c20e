"""The clients and commands for retry from a step, fork, named answers, addressed signals and warnings, against a real node."""

import asyncio
import json
import os
import sys
import uuid
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from taskquorum import AsyncClient, Client, ConflictError, Context, InvalidError, Task, TaskState
from taskquorum.cli.application import app
from tests.support.cluster import Cluster
from tests.support.fleet import Fleet, fleet_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

Run = Callable[..., Awaitable[list[list[str]]]]


@pytest.fixture(scope="module")
def node() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def run(node: Cluster) -> Run:
    """Returns a function that runs a CLI command and returns its output as rows of cells.

    The command runs in a thread, so that the test's agent can keep working.
    """

    async def run(*arguments: str, stdin: str | None = None) -> list[list[str]]:
        result = await asyncio.to_thread(CliRunner().invoke, app, [*arguments, "--server", node.servers], stdin)
        assert result.exit_code == 0, (result.output, result.exception)
        return [line.split("\t") for line in result.stdout.splitlines()]

    return run


async def ended(fleet: Fleet, task_id: str) -> TaskState:
    return await fleet.client.wait(task_id, timeout_s=60)


async def test_a_task_is_retried_and_forked_from_a_step_without_repeating_its_effect(
    node: Cluster, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: Counter[str] = Counter()

    def count(name: str) -> int:
        calls[name] += 1
        return calls[name]

    def work(ctx: Context, data: str) -> list[object]:
        return [data, ctx.step("plan", count, "plan"), ctx.step("draft", count, "draft"), ctx.effect("send", count, "send")]

    async with fleet_of(node, work) as fleet:
        task = await fleet.run("work", "first")
        rows = await run("steps", task.id)
        assert [row[1] for row in rows] == ["plan", "draft", "send"]
        with monkeypatch.context() as terminal:
            terminal.setattr("taskquorum.cli.steps.on_terminal", lambda: True)
            assert [row[2] for row in await run("steps", task.id)] == ["step", "step", "effect"]

        assert dict(await run("retry", task.id, "--from-step", rows[1][0]))["effects kept"] == "send"
        assert (await ended(fleet, task.id)).result == ["first", 1, 2, 1]

        draft = next(step["number"] for step in await fleet.client.steps(task.id) if step["name"] == "draft")
        forked = dict(await run("fork", task.id, "--from-step", str(draft), "--data", "second"))
        assert (await ended(fleet, forked["id"])).result == ["second", 1, 3, 1]
        assert (await fleet.client.get(task.id)).result == ["first", 1, 2, 1]

        large, key = "x" * 2_000_000, uuid.uuid4().hex
        once, again = [await fleet.client.fork(task.id, from_step=draft, data=large, idempotency_key=key) for _ in range(2)]
        assert once["id"] == again["id"] and (await ended(fleet, once["id"])).result == [large, 1, 4, 1]
        with pytest.raises(InvalidError, match="from_step"):
            await fleet.client.retry(task.id, from_step=999)


async def test_each_open_question_is_shown_and_can_be_answered_by_its_id(node: Cluster, run: Run) -> None:
    async def work(ctx: Context, data: None) -> list[bool]:
        return list(await asyncio.gather(ctx.ask("List files?", schema={"type": "boolean"}), ctx.ask("Drop the\ndatabase?")))

    async with fleet_of(node, work) as fleet:
        task_id = (await fleet.client.submit(fleet.task("work"))).id
        first, second = (await fleet.reaches(task_id, "input_required")).questions
        shown = dict(await run("get", task_id))
        assert shown[f"question {first['id']}"] == 'List files? (schema {"type":"boolean"})'
        assert shown[f"question {second['id']}"] == 'Drop the\\ndatabase? (schema {"type":"boolean"})'
        assert [(row[1], row[2]) for row in await run("steps", task_id)] == [
            ("List files?", "asked"),
            ("Drop the\\ndatabase?", "asked"),
        ]

        await run("input", task_id, "-", "--question", str(second["id"]), stdin="false")
        with pytest.raises(ConflictError):
            await fleet.client.give_input(task_id, True, question=second["id"])
        await fleet.client.give_input(task_id, True, question=first["id"])
        task = await ended(fleet, task_id)
    assert (task.result, task.questions) == ([True, False], [])


async def test_signals_addressed_to_a_task_reach_only_that_task_in_order(node: Cluster, run: Run) -> None:
    async def work(ctx: Context, data: None) -> list[str]:
        return [await ctx.wait_for_signal("message") for _ in range(3)]

    async with fleet_of(node, work) as fleet:
        mine, other = [(await fleet.client.submit(fleet.task("work"))).id for _ in range(2)]
        assert dict(await run("signal", "message", "-", "--task", mine[-8:], stdin='"one"'))["task"] == mine
        for _ in range(2):
            await fleet.client.signal("message", "two", task_id=mine, idempotency_key="second")
        with Client(node.servers) as client:
            await asyncio.to_thread(client.signal, "message", "three", task_id=mine)
        assert (await ended(fleet, mine)).result == ["one", "two", "three"]
        assert [one["signal"] for one in (await fleet.reaches(other, "input_required")).questions] == ["message"]
        with pytest.raises(ConflictError):
            await fleet.client.signal("message", task_id=mine)
        with pytest.raises(ValueError, match="pass task_id too"):
            await fleet.client.signal("message", idempotency_key="key")


CHANGING = """
import uuid

async def changing(ctx, data):
    await ctx.step("stamp", str, uuid.uuid4().hex)
    await ctx.ask("Go on?")
"""


@pytest.mark.parametrize("is_strict", [False, True])
async def test_a_changed_argument_is_a_failure_and_without_strict_replay_a_warning(
    node: Cluster, run: Run, tmp_path: Path, is_strict: bool
) -> None:
    """A second agent process resumes the task. It does not have the first attempt in memory, so it must replay the steps."""
    (tmp_path / "work.py").write_text(CHANGING)
    kind = uuid.uuid4().hex
    command = ["-m", "taskquorum", "agent", "work:changing", "--task-type", kind, "--server", node.servers]
    environment = os.environ | ({} if is_strict else {"TASKQUORUM_STRICT_REPLAY": "0"})
    async with AsyncClient(node.servers) as client:
        task_id = (await client.submit(Task(kind))).id
        for status in ("input_required", None):
            agent = await asyncio.create_subprocess_exec(sys.executable, *command, cwd=tmp_path, env=environment)
            try:
                task = await client.wait(task_id, until=status, timeout_s=60)
            finally:
                agent.terminate()
                await agent.wait()
            if status is not None:
                await client.give_input(task_id, True)
    if is_strict:
        assert task.status == "failed" and task.error["code"] == "step_changed"
    else:
        assert task.succeeded and [warning["code"] for warning in task.warnings] == ["step_changed"]
        assert "'stamp'" in dict(await run("get", task_id))["warning"]


async def test_an_unused_blob_can_be_deleted_and_a_used_one_cannot(node: Cluster, run: Run) -> None:
    async with AsyncClient(node.servers) as client:
        unused, used = await client.upload_blob(b"unused"), await client.upload_blob(b"used")
        await client.kv_put("file", used)
        await run("blob", "delete", unused.sha256)
        with pytest.raises(ConflictError, match="refer"):
            await client.delete_blob(used)
        listed = {blob["sha256"] for blob in json.loads((await run("blob", "list", "--json"))[0][0])["items"]}
        assert used.sha256 in listed and unused.sha256 not in listed
        until(lambda: not list(node.directory.rglob(f"{unused.sha256}-*")), "the file is deleted")
        assert await client.read_blob(await client.upload_blob(b"unused")) == b"unused"

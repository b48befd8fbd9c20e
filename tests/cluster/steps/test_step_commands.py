"""Tests the CLI commands for steps, retries, budget questions and task output against a real node."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from taskquorum import Context, Dag, TaskFailed
from taskquorum.cli.application import app
from tests.support.cluster import Cluster
from tests.support.fleet import fleet_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

Run = Callable[..., Awaitable[Result]]


@pytest.fixture(scope="module")
def node() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def run(node: Cluster) -> Run:
    """Returns a function that runs a CLI command in a thread, so that the test's agent can keep working."""

    async def run(*arguments: str, code: int = 0, stdin: str | None = None) -> Result:
        result = await asyncio.to_thread(CliRunner().invoke, app, [*arguments, "--server", node.servers], stdin)
        assert result.exit_code == code, (result.output, result.exception)
        return result

    return run


async def test_steps_are_listed_one_per_row_and_summarized_in_the_task(node: Cluster, run: Run) -> None:
    def ask(ctx: Context) -> dict:
        ctx.add_cost(tokens=7)
        return {"text": "a\nb"}

    def refuse() -> None:
        raise TaskFailed("refused", "no\n\x1b[2J", retryable=False)

    def work(ctx: Context, steps: bool) -> None:
        if steps:
            ctx.step("ask", ask, ctx, quota="model", estimate={"tokens": 9})
            ctx.step("ask", int, 2)
            ctx.step("send\tmail", refuse, key="k")

    await run("quota", "put", "model", "concurrency=2")
    async with fleet_of(node, work) as fleet:
        task, plain = await fleet.run("work", True), await fleet.run("work", False)
    assert [line.split("\t") for line in (await run("steps", task.id[-8:])).stdout.splitlines()] == [
        ["1", "ask", "completed", "tokens=7", '{"text":"a\\nb"}'],
        ["2", "ask #2", "completed", "", "2"],
        ["4", "send\\tmail [k]", "failed", "", "refused: no\\n\\u001b[2J"],
    ]
    assert json.loads((await run("steps", task.id, "--json")).stdout)["items"][0]["result"] == {"text": "a\nb"}
    for shown in (await run("get", task.id), await run("watch", task.id, code=1)):
        [summary] = [line for line in shown.stdout.splitlines() if line.startswith("steps\t")]
        assert summary.startswith("steps\t3 recorded (") and summary.endswith("bytes); cost tokens=7")
    assert "no recorded steps" in (await run("steps", plain.id)).stderr and "steps\t" not in (await run("get", plain.id)).stdout
    use = (await run("quota", "list")).stdout.rstrip("\n").split("\t")[-1]
    assert use in ("requests=1 tokens=7", "requests=0 tokens=0"), "the minute may have ended"


async def test_retry_takes_data_as_a_value_a_file_or_standard_input(node: Cluster, run: Run, tmp_path: Path) -> None:
    seen = []

    async def picky(ctx: Context, data: object) -> None:
        seen.append(data)
        raise TaskFailed("no", "no", retryable=False)

    (tmp_path / "data.json").write_text('{"from": "file"}')
    async with fleet_of(node, picky) as fleet:
        task = await fleet.run("picky", 0)
        for given in ("words", "[1]", f"@{tmp_path}/data.json", "-", None):
            await run("retry", task.id, *(() if given is None else ("--data", given)), stdin="false")
            await fleet.client.wait(task.id, timeout_s=30)
        for wrong in (
            ("--data", "null"),
            ("--budget", "tokens"),
            ("--budget", "tokens=-1"),
            ("--budget", "a=1", "--budget", "a=2"),
        ):
            assert isinstance((await run("retry", task.id, *wrong, code=1)).exception, ValueError)
    assert seen == [0, "words", [1], {"from": "file"}, False, False]


async def spend(ctx: Context, _: None) -> None:
    ctx.add_cost(tokens=10)


async def test_a_graph_resumes_after_a_retry_with_a_raised_budget(node: Cluster, run: Run) -> None:
    async def dear(ctx: Context, _: None) -> None:
        ctx.add_cost(tokens=20)

    await run("budget", "put", "graph", "tokens=25")
    async with fleet_of(node, dear, spend) as fleet:
        first = fleet.task("dear", name="first", cost_estimate={"tokens": 10})
        second = fleet.task("spend", name="second", dependencies=["first"], cost_estimate={"tokens": 10})
        graph = await fleet.client.submit(Dag([first, second], budget="graph"), wait=True, timeout_s=30)
        assert graph.status == "failed"
        await run("retry", graph.id, "--budget", "tokens=30")
        assert (await fleet.client.wait(graph.id, timeout_s=30)).succeeded


async def test_a_budgets_question_is_listed_answered_and_declined(node: Cluster, run: Run) -> None:
    async def asked() -> str:
        question = await asyncio.to_thread(
            until, lambda: node.leader().call("GET", "/budgets/desk").body.get("question"), "it asks"
        )
        [row] = [line for line in (await run("budget", "list")).stdout.splitlines() if line.startswith("desk")]
        assert row.endswith(f"\t{question['id']}: needs tokens=5 more")
        return str(question["id"])

    await run("budget", "put", "desk", "tokens=15", "when_exhausted=ask")
    async with fleet_of(node, spend) as fleet:
        task = fleet.task("spend", budget="desk", cost_estimate={"tokens": 10})
        await fleet.client.submit(task, wait=True, timeout_s=30)
        waiting = await fleet.client.submit(task)
        question = await asked()
        await run("budget", "answer", "desk", code=2)
        await run("budget", "answer", "desk", "tokens=1", "--decline", code=2)
        await run("budget", "answer", "desk", "tokens=10", "--question", question)
        assert (await fleet.client.wait(waiting.id, timeout_s=30)).succeeded
        waiting = await fleet.client.submit(task)
        await asked()
        await run("budget", "answer", "desk", "tokens=10", "--question", question, code=1)
        await run("budget", "answer", "desk", "--decline")
        assert (await fleet.client.wait(waiting.id, timeout_s=30)).error["code"] == "budget_exhausted"


async def test_logs_follow_prints_output_and_says_how_the_task_ended(node: Cluster, run: Run) -> None:
    async def talk(ctx: Context, attempts: int) -> None:
        ctx.emit(f"try {ctx.attempt}")
        if ctx.attempt < attempts:
            raise TaskFailed("not_yet", "later")

    async with fleet_of(node, talk) as fleet:
        task = await fleet.client.submit(fleet.task("talk", 2))
        followed = await run("logs", task.id, "--follow")
        assert followed.stdout == "try 1\ntry 2" and "[attempt 2]" in followed.stderr
        second = await run("logs", task.id, "-f", "--attempt", "2", "--json")
        assert json.loads(second.stdout) == {"attempt": 2, "text": "try 2", "dropped": 0}
        failed = await fleet.run("talk", 2, retry={"max_attempts": 1})
        assert "the task is failed: not_yet: later" in (await run("logs", failed.id, "-f", code=1)).stderr


async def test_one_step_is_shown_in_full(node: Cluster, run: Run) -> None:
    """The first result is so large that the SDK moves it into a blob."""
    response = "word " * 220_000 + "THE END"

    def ask(ctx: Context) -> str:
        ctx.add_cost(tokens=7, money=42_000)
        return response

    def refuse() -> None:
        raise TaskFailed("refused", "no", retryable=False)

    def work(ctx: Context, data: None) -> None:
        ctx.step("ask", ask, ctx)
        ctx.step("empty", list)
        ctx.step("send", refuse)

    async def fields(step: dict) -> dict[str, str]:
        return dict(line.split("\t") for line in (await run("steps", task.id, str(step["number"]))).stdout.splitlines())

    async with fleet_of(node, work) as fleet:
        task = await fleet.run("work", None)
    asked, empty, sent = [await fields(step) for step in json.loads((await run("steps", task.id, "--json")).stdout)["items"]]
    assert (asked["result"], asked["cost"], asked["status"]) == (response, "money=42000 tokens=7", "completed")
    assert asked["started"].endswith("Z")
    assert empty["result"] == "[]"
    assert sent["error"] == "refused: no" and "in refuse" in sent["traceback"]
    assert json.loads((await run("steps", task.id, "1", "--json")).stdout)["result"] == response
    assert "the task has no step 99" in str((await run("steps", task.id, "99", code=1)).exception)

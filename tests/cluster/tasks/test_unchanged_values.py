"""Tests how NaN, task names and control characters pass through a real node, the SDK and the command line."""

import json
import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from typer.testing import CliRunner

from taskquorum import Agent, Client, Context, Dag, NotJsonError, Task
from taskquorum.cli.application import app
from taskquorum.testing import TaskEnvironment
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread

pytestmark = pytest.mark.cluster

TEXT = "a\tb\nforged\x1b]0;title\x07\x9b\u202e"


@dataclass
class Score:
    loss: float


def score(ctx: Context, data: Any) -> Any:
    return {"runs": [Score(0.5), Score(math.nan)], "best": -math.inf}


async def typed_score(ctx: Context, data: Any) -> Score:
    await ctx.step("first", lambda: 1)
    await ctx.save_checkpoint({}, forget_steps=True)
    return Score(math.inf)


async def resume(ctx: Context, data: Any) -> Any:
    if ctx.checkpoint is None:
        await ctx.save_checkpoint({"best": math.inf, "last": [math.nan]})
        raise RuntimeError("The next attempt reads the checkpoint.")
    return repr(ctx.checkpoint)


async def pass_on(ctx: Context, data: Any) -> Any:
    return await ctx.call(Task("echo", [math.nan]))


async def echo(ctx: Context, data: Any) -> Any:
    ctx.log(str(data))
    return data


@pytest.fixture(scope="module")
def node() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(node: Cluster) -> Iterator[Client]:
    agent = Agent(node.servers, slots=4)
    for function in (score, resume, pass_on, echo):
        agent.add(function.__name__, function)
    agent.task("typed_score", typed=True)(typed_score)
    agent.task("isolated_score", isolation="process")(score)
    with agent_in_thread(agent), Client(node.servers) as client:
        yield client


SENDERS: dict[str, Callable[[Client, Any], Any]] = {
    "submit": lambda client, value: client.submit(Task("echo", value)),
    "submit_many": lambda client, value: client.submit_many([Task("echo"), Task("echo", value)]),
    "graph": lambda client, value: client.submit(Dag([Task("echo", value)])),
    "plan": lambda client, value: client.plan(Task("echo", value)),
    "capabilities": lambda client, value: client.submit(Task("echo", capabilities=value)),
    "labels": lambda client, value: client.submit(Task("echo", labels=value)),
    "key": lambda client, value: client.kv_put("key", value),
    "txn": lambda client, value: client.txn({"then": [{"put": {"key": "key", "value": value}}]}),
    "transaction": lambda client, value: client.transaction(lambda transaction: transaction.put("key", value)),
    "signal": lambda client, value: client.signal("go", value),
    "answer": lambda client, value: client.give_input("0" * 32, value),
    "retry": lambda client, value: client.retry("0" * 32, data=value),
    "fork": lambda client, value: client.fork("0" * 32, from_step=1, data=value),
    "schedule": lambda client, value: client.put_document("schedules", "s", {"task": {"task_data": value}}),
}


@pytest.mark.parametrize("sender", SENDERS)
def test_a_client_rejects_nan_and_infinity_and_names_the_field(client: Client, sender: str) -> None:
    for number in (math.nan, math.inf, -math.inf):
        with pytest.raises(NotJsonError, match=f"/limit: JSON does not allow the number {number}"):
            SENDERS[sender](client, {"limit": number})


@pytest.mark.parametrize(
    ("task_type", "place"), [("score", "/runs/1/loss"), ("isolated_score", "/runs/1/loss"), ("typed_score", "/loss")]
)
def test_a_task_that_returns_nan_fails_and_names_the_field(client: Client, task_type: str, place: str) -> None:
    task = client.submit(Task(task_type), wait=True, timeout_s=60)
    assert (task.status, task.error["code"], task["attempts"]) == ("failed", "result_not_json", 1)
    assert f"result at {place}: JSON does not allow the number" in task.error["message"]


def test_a_checkpoint_keeps_nan_and_a_child_with_nan_is_refused(client: Client) -> None:
    resumed = client.submit(Task("resume", retry={"backoff_ms": 1}), wait=True, timeout_s=60)
    assert resumed.result == "{'best': inf, 'last': [nan]}"
    refused = client.submit(Task("pass_on"), wait=True, timeout_s=60)
    assert refused.error is not None and "at /task_data/0: JSON does not allow the number nan" in refused.error["message"]


def test_the_test_environment_treats_nan_as_a_cluster_does() -> None:
    with pytest.raises(NotJsonError, match="result at /runs/1/loss"):
        TaskEnvironment().run(score, None)
    environment = TaskEnvironment()
    with pytest.raises(RuntimeError):
        environment.run(resume, None)
    assert environment.checkpoint["best"] == math.inf
    assert environment.run(resume, None) == "{'best': inf, 'last': [nan]}"


def test_every_task_of_a_graph_has_its_id_listed(client: Client) -> None:
    sent = client.submit(Dag([Task("echo", 0), Task("echo", 1, name="#0"), Task("echo", 2, dependencies="#0")]))
    assert {name: client.wait(one, timeout_s=60).result for name, one in sent.tasks.items()} == {"##0": 0, "#0": 1, "#2": 2}


def run(node: Cluster, *arguments: str, stdin: str = "") -> str:
    return CliRunner().invoke(app, [*arguments, "--server", node.servers], stdin).output


def test_piped_rows_are_escaped_while_values_and_logs_keep_their_bytes(node: Cluster, client: Client) -> None:
    client.kv_put(f"text/{TEXT}", TEXT)
    task = client.submit(Task("echo", TEXT), wait=True, timeout_s=60)
    assert run(node, "kv", "get", f"text/{TEXT}") == TEXT + "\n"
    assert TEXT in run(node, "logs", task.id)
    assert json.loads(run(node, "get", task.id, "--json"))["result"] == TEXT
    (row,) = run(node, "kv", "list", "text/").splitlines()
    assert [json.loads(f'"{cell}"') for cell in row.split(" ")] == [f"text/{TEXT}", TEXT]
    assert {line.count("\t") for line in run(node, "get", task.id).splitlines()} == {1}


def test_a_small_number_is_shown_with_all_its_digits(node: Cluster, client: Client) -> None:
    task = client.submit(Task("echo", 0.00012345), wait=True, timeout_s=60)
    assert all("result\t0.00012345\n" in run(node, command, task.id) for command in ("get", "watch"))


def test_a_rejected_line_is_reported_with_its_line_and_column(node: Cluster, client: Client) -> None:
    shown = run(node, "submit", "-", stdin='{"task_type":"echo"}\n\n{"task_type":"x","task_data":NaN}\n')
    assert "line 3 was rejected" in shown and "column 30" in shown

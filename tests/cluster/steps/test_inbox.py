"""Tests the inbox, the record of who answered, and a schedule's latest runs, on a node with access control."""

import asyncio
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from typer.testing import CliRunner

from taskquorum import Agent, Client, Context, Task
from taskquorum.cli.application import app
from taskquorum.errors import ConflictError, InvalidError, NotFoundError, ProblemError
from tests.support.by_hand import HandAgent
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

ADMIN = "0123456789abcdef" * 4


async def approve(ctx: Context, prompts: list[str]) -> Any:
    return await asyncio.gather(*(ctx.ask(prompt, schema={"type": "boolean"}) for prompt in prompts))


async def listen(ctx: Context, _: None) -> Any:
    return await ctx.wait_for_signal("never")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    started = Cluster(1)
    node = started.nodes["node-1"]
    node.environment, node.token = {"TASKQUORUM_ADMIN_TOKEN": ADMIN}, ADMIN
    with started:
        agent = Agent(started.servers, token=ADMIN, slots=4, drain_grace_s=0)
        agent.add("approve", approve)
        agent.add("listen", listen)
        with agent_in_thread(agent):
            yield started


def member(cluster: Cluster, tenant: str, *scopes: str) -> tuple[Client, str]:
    """Returns a client with a new token for the tenant, and the token's id."""
    body = {"scopes": scopes or ["read", "submit", "operate"], "tenant": tenant}
    token = cluster.nodes["node-1"].call("POST", "/tokens", body).body
    return Client(cluster.servers, token=token["token"], tenant=tenant), token["id"]


def listed(client: Client, count: int) -> list[dict[str, Any]]:
    until(lambda: len(client.inbox()["questions"]) == count, f"the inbox has {count} questions")
    return list(client.inbox()["questions"])


def command(cluster: Cluster, *arguments: str, stdin: str = "") -> str:
    done = CliRunner().invoke(app, [*arguments, "--server", cluster.servers], input=stdin, env={"TASKQUORUM_TOKEN": ADMIN})
    assert done.exit_code == 0, done.output
    return done.stdout


def test_the_inbox_pages_through_one_tenants_questions_and_survives_a_crash(cluster: Cluster) -> None:
    with member(cluster, "red")[0] as red, member(cluster, "blue")[0] as blue, member(cluster, "red", "submit")[0] as blind:
        red.wait(red.submit(Task("listen")).id, until="input_required")
        first = red.submit(Task("approve", ["a", "b", "c"]))
        second = red.submit(Task("approve", ["d"]))
        red.put_budget("support", {"tokens": 10}, when_exhausted="ask")
        red.put_budget("quiet", {"tokens": 10}, when_exhausted="ask")
        red.submit(Task("none", budget="support", cost_estimate={"tokens": 25}))
        listed(red, 4)
        cluster.kill_all()
        cluster.restart(cluster.nodes["node-1"])

        page = red.inbox(limit=2)
        assert [(one["id"], one["question"]["missing"]) for one in page["budget_requests"]] == [("support", 15)]
        rest = red.inbox(limit=2, cursor=page["next_cursor"])
        assert (rest["budget_requests"], rest["next_cursor"]) == ([], None)
        found = [(one["task_id"], one["question"]["prompt"]) for one in page["questions"] + rest["questions"]]
        assert found == [(first.id, "a"), (first.id, "b"), (first.id, "c"), (second.id, "d")]
        assert blue.inbox()["count"] == 0
        for refused in (lambda: blue.inbox(tenant="red"), lambda: blue.usage(tenant="red"), blind.inbox):
            with pytest.raises(ProblemError, match="403"):
                refused()
        with pytest.raises(InvalidError, match="not from the inbox"):
            red.inbox(cursor="nonsense")

        red.cancel(first.id)
        assert listed(red, 1)[0]["task_id"] == second.id


def test_one_of_several_simultaneous_answers_wins_and_the_others_learn_whose(cluster: Cluster) -> None:
    client, token_id = member(cluster, "race")
    with client:
        task = client.submit(Task("approve", ["Refund?"]))
        question = listed(client, 1)[0]["question"]["id"]
        names = {"Dana": True, "דנה": False, "<b>Kim</b>": True, "Lee": False}

        def answer(name: str) -> Any:
            try:
                client.give_input(task.id, names[name], question=question, by=name)
            except ConflictError as error:
                return error.extra["answered_by"]

        with ThreadPoolExecutor(len(names)) as pool:
            told = dict(zip(names, pool.map(answer, names), strict=True))
        (winner,) = [name for name, by in told.items() if by is None]
        record = {"name": winner, "token": token_id}
        assert [by for by in told.values() if by] == [record] * 3
        assert client.wait(task.id).result == [names[winner]]
        assert [step["answered_by"] for step in client.steps(task.id)] == [record]


def test_a_question_asked_through_suspend_is_listed_and_answered_on_the_command_line(cluster: Cluster) -> None:
    node = cluster.nodes["node-1"]
    with Client(cluster.servers, token=ADMIN) as client:
        agent = HandAgent(node, "by-hand", ["plain"])
        task = client.submit(Task("plain"))
        agent.report(agent.take()[0], "suspend", prompt="Ship it?")
        (row,) = [line.split("\t") for line in command(cluster, "inbox").splitlines()]
        assert (row[0], row[1], row[4]) == (task.id, "plain", "Ship it?")

        command(cluster, "input", task.id, "-", "--question", row[2], "--by", "Dana", stdin="true")
        assert json.loads(command(cluster, "inbox", "--json")) == {"questions": [], "budget_requests": []}
        events = node.call("GET", f"/tasks/distributed/{task.id}?include=events").body["events"]
        assert [event["answered_by"]["name"] for event in events if "answered_by" in event] == ["Dana"]
        with pytest.raises(ConflictError, match="already answered by Dana"):
            client.give_input(task.id, False, question=int(row[2]))


def test_a_schedule_lists_its_latest_runs_newest_first(cluster: Cluster) -> None:
    with Client(cluster.servers, token=ADMIN) as client:
        client.put_document("schedules", "a/b", {"every_ms": 200, "overlap": "cancel", "task": {"task_type": "tick"}})
        runs = until(lambda: found if len(found := client.schedule_runs("a/b")) >= 3 else None, "three runs")
        assert [run["created_at"] for run in runs] == sorted((run["created_at"] for run in runs), reverse=True)
        assert {client.get(run["id"])["task_type"] for run in runs} == {"tick"}
        assert json.loads(command(cluster, "schedule", "runs", "a/b", "--json"))["items"]
        client.delete_document("schedules", "a/b")
        with pytest.raises(NotFoundError):
            client.schedule_runs("a/b")

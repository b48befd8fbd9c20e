"""Tests that a token that may only read gets nothing against which it could test a guess of a step's input."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from taskquorum import Agent, Client, Context, Task
from taskquorum.errors import ForbiddenError
from taskquorum.integrations.tool_steps import ToolStep
from taskquorum.testing import TaskHistory, replay
from taskquorum_server.features.steps.redaction import redacted
from tests.support.by_hand import HandAgent, bearer
from tests.support.cluster import Cluster, Node
from tests.support.fleet import agent_in_thread

pytestmark = pytest.mark.cluster

ADMIN = "0123456789abcdef" * 4
WAIT_S = 60.0
LETTER = "Dear customer. " * 200
PINS = {"door": "4821"}
last_entered = {"pin": ""}
TIMES = ("at", "revision", "submit_revision", "cluster_us", "start_ms", "duration_ms", "waited_ms")


def unlock(pin: str) -> bool:
    return True


def send(letter: str) -> int:
    return len(letter)


async def door(ctx: Context, data: None) -> str:
    """Uses a secret as the argument of a step and an effect, and in a tool's module variable. It also saves a state log."""
    pin = PINS["door"]
    variables = ToolStep(ctx, "remember", door)

    async def remember(entered: str) -> None:
        with variables.running():
            last_entered["pin"] = entered

    await ctx.step("unlock", unlock, pin)
    await ctx.effect("open", unlock, pin)
    with variables.watching():
        await ctx.step("remember", remember, pin)
    log = await ctx.state_log("framework")
    if not log.earlier:
        log.append("saved")
        await log.save()
    with ctx.record_inputs():
        await ctx.step("send", send, LETTER)
    return "open"


def token(node: Node, *scopes: str) -> str:
    return str(node.call("POST", "/tokens", {"scopes": scopes, "tenant": "default"}).body["token"])


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    cluster = Cluster(1)
    [node] = cluster.nodes.values()
    node.environment = {"TASKQUORUM_ADMIN_TOKEN": ADMIN, "TASKQUORUM_SMALL": "1"}
    node.token = ADMIN
    with cluster:
        yield node


@pytest.fixture(scope="module")
def tasks(node: Node) -> list[str]:
    """Runs the same task with two different PINs, and then stops the agent."""
    agent = Agent(node.url, token=token(node, "work"), drain_grace_s=0)
    agent.task(door)
    ids = []
    with agent_in_thread(agent), Client(node.url, token=token(node, "submit")) as client:
        for pin in ("7305", "4821"):
            PINS["door"] = pin
            last_entered["pin"] = ""
            ids.append(client.submit(Task("door")).id)
            assert client.wait(ids[-1], timeout_s=WAIT_S).result == "open"
    return ids


def page_of(node: Node, task_id: str, scopes: list[str], after: int = 0) -> Any:
    response = node.call("GET", f"/tasks/{task_id}/steps?after={after}", **bearer(token(node, *scopes)))
    assert response.status == 200
    return response.body


def without_times(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: without_times(inner) for name, inner in value.items() if name not in TIMES}
    if isinstance(value, list):
        return [without_times(inner) for inner in value]
    return value


def command(node: Node, scope: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "taskquorum", *arguments],
        env={**os.environ, "TASKQUORUM_SERVER": node.url, "TASKQUORUM_TOKEN": token(node, scope)},
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )


@pytest.mark.parametrize("scopes", [["read"], ["read", "operate"]], ids=" ".join)
@pytest.mark.parametrize("after", [0, 2])
def test_a_reader_gets_nothing_that_depends_on_a_steps_input(node: Node, tasks: list[str], scopes: list[str], after: int) -> None:
    one, other = (page_of(node, task_id, scopes, after) for task_id in tasks)
    assert one["redacted"] is True
    assert without_times(one) == without_times(other)
    whole = page_of(node, tasks[0], ["admin"], after)
    assert [row["number"] for row in one["items"]] == [row["number"] for row in whole["items"]]
    results = {row["name"]: row["result"] for row in one["items"]}
    assert (results["changes"], results["framework"], results["send"]) == (None, None, len(LETTER))


@pytest.mark.parametrize("scopes", [["submit"], ["work"], ["admin"], ["read", "submit"]], ids=" ".join)
def test_tokens_that_run_tasks_get_the_whole_journal(node: Node, tasks: list[str], scopes: list[str]) -> None:
    assert "redacted" not in page_of(node, tasks[0], scopes)
    with Client(node.url, token=token(node, *scopes)) as client:
        histories = [client.history(task_id) for task_id in tasks]
    one, other = ({row["name"]: row for row in history.journal["items"]} for history in histories)
    assert one["unlock"]["notes"]["inputs"] != other["unlock"]["notes"]["inputs"]
    assert one["changes"]["key"] != other["changes"]["key"]
    assert one["framework"]["result"] == ["saved"]
    assert [replay(history, door).verdict for history in histories] == ["different", "same"]


@pytest.mark.parametrize("scope", ["read", "admin"])
def test_lists_of_steps_have_only_the_notes_for_people(node: Node, tasks: list[str], scope: str) -> None:
    with Client(node.url, token=token(node, scope)) as client:
        one, other = (client.steps(task_id) for task_id in tasks)
    assert without_times(one) == without_times(other)
    notes = {step["name"]: step["notes"] for step in one}
    assert notes["unlock"]["start_ms"] > 0
    assert notes["send"]["input"] == {"args": [LETTER]}
    assert json.loads(command(node, scope, "steps", tasks[0], "--json").stdout) == {"items": one}


def test_a_reader_does_not_get_the_fingerprint_of_a_replaced_step(node: Node, tasks: list[str]) -> None:
    with Client(node.url, token=ADMIN) as client:
        number = client.steps(tasks[0])[0]["number"]
        fork_id = client.fork(tasks[0], from_step=number, result=False)["id"]
    fingerprint = page_of(node, fork_id, ["work"])["replacement"]["fingerprint"]
    paths = ["/cluster/raft-log?limit=256", "/agents", "/tasks/distributed", "/inbox"]
    for task_id in (tasks[0], fork_id):
        paths.append(f"/tasks/distributed/{task_id}?include=events")
        paths += [f"/tasks/{task_id}/{part}" for part in ("steps", "events", "explain", "graph")]
    paths.append(f"/tasks/{tasks[0]}/steps/preview?from_step={number}&fork=true&replace=true")
    reader = node.call("POST", "/tokens", {"scopes": ["read", "log"], "tenant": "*"}).body["token"]
    for path in paths:
        response = node.call("GET", path, **bearer(reader))
        assert response.status == 200, path
        assert fingerprint.encode() not in response.raw, path


def test_unknown_notes_are_hidden_and_results_are_unchanged(node: Node) -> None:
    agent = HandAgent(node, "by-hand", ["by_hand"], labels={"taskquorum.steps": "true", "taskquorum.journal": "true"})
    task_id = node.call("POST", "/tasks/distributed", {"task_type": "by_hand"}).body["id"]
    [assignment] = agent.take()
    agent.report(assignment, "start")
    result = {"notes": {"fingerprint": "the user's own"}, "$blob": 2**63}
    step_notes = {"model": "small", "input_patch": "[4821]", "added_later": "4821"}
    step = {"name": "ask", "kind": "step", "result": result, "cost": {"tokens": 7}, "notes": step_notes}
    task_notes = {"raised_by": {"name": "ask"}, "mismatch": {"name": "ask"}, "kept_digests": {"pay": ["4821"]}}
    body = {"agent_id": "by-hand", "epoch": assignment["epoch"], "steps": [step, {"name": "old"}], "notes": task_notes}
    recorded = node.call("POST", f"/tasks/{task_id}/steps", body)
    assert recorded.status == 200, recorded.raw
    page = page_of(node, task_id, ["read"])
    assert page["notes"] == {"raised_by": {"name": "ask"}, "mismatch": {"name": "ask"}}
    shown, old = page["items"]
    assert (shown["notes"], shown["result"], shown["cost"]) == ({"model": "small"}, result, {"tokens": 7})
    assert "notes" not in old


def test_half_a_surrogate_pair_from_an_earlier_release_is_replaced() -> None:
    stored = rb'{"notes":{},"items":[{"number":1,"name":"a","result":"cut \ud83d","notes":{"fingerprint":"f"}}]}'
    assert json.loads(redacted(stored))["items"] == [{"number": 1, "name": "a", "result": "cut \ufffd", "notes": {}}]


def test_a_reader_cannot_get_a_history(node: Node, tasks: list[str]) -> None:
    with Client(node.url, token=token(node, "read")) as client, pytest.raises(ForbiddenError, match="submit or work") as raised:
        client.history(tasks[0])
    assert (raised.value.code, raised.value.extra["scopes"]) == ("missing_scope", ["submit", "work"])


@pytest.mark.parametrize("name", ["history", "replay", "rerun"])
def test_commands_that_replay_name_the_missing_scope(node: Node, tasks: list[str], name: str) -> None:
    arguments = {"history": [], "replay": [f"{__name__}:door"], "rerun": [f"{__name__}:door", "--max-cost", "0"]}
    finished = command(node, "read", name, tasks[1], *arguments[name])
    assert finished.returncode == 1
    assert "lacks the scope submit or work" in finished.stderr


def test_a_file_with_a_redacted_journal_is_rejected(node: Node, tasks: list[str], tmp_path: Path) -> None:
    task = node.call("GET", f"/tasks/distributed/{tasks[0]}").body
    TaskHistory(task, page_of(node, tasks[0], ["read"])).save(tmp_path / "history.json")
    with pytest.raises(ValueError, match="exported without the scope submit or work"):
        replay(tmp_path / "history.json", door)

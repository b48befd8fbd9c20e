"""Runs the agents of the guide to fleets as printed, and replaces, kills and cancels them.

`tests/manual/test_model_pages.py` follows the page from top to bottom.
"""

import contextlib
import json
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import jsonschema
import pytest

from taskquorum import Client, Task
from taskquorum.testing import LocalCluster
from tests.integrations.a2a_agent import QUESTIONS, RemoteAgent
from tests.integrations.fake_provider import TEXT, FakeProvider
from tests.integrations.wire_formats import Reply
from tests.manual.pages import ROOT, read_blocks
from tests.support.process import Process
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

GUIDE = ROOT / "docs" / "guides" / "fleets.md"
TIMEOUT_S = 60
LEASE_S = 8
"""Some tests wait for the lease of a killed agent to expire."""
SILENCE_S = 6
"""How long a remote agent stays silent. It is longer than the default timeout of httpx."""

Start = Callable[..., Process]


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(lease_s=LEASE_S) as local:
        yield local


@pytest.fixture
def client(cluster: LocalCluster) -> Client:
    return cluster.client


@pytest.fixture
def start(cluster: LocalCluster, tmp_path: Path) -> Iterator[Start]:
    """Returns a function that runs a file of the guide as the agent with a given id, and waits until it has registered."""
    files = {block.title: block.code for block in read_blocks(GUIDE) if block.title}

    def start_agent(agent_id: str, file: str, *arguments: str, **variables: str) -> Process:
        (tmp_path / file).write_text(files[file])
        variables |= {"TASKQUORUM_SERVER": cluster.url, "TASKQUORUM_AGENT_ID": agent_id, "TASKQUORUM_AGENT_GRACE": "1"}
        agent = agents.enter_context(Process([sys.executable, str(tmp_path / file), *arguments], environment=variables))
        until(lambda: agent_id in [one["agent_id"] for one in cluster.client.agents().items], f"{agent_id} registers", TIMEOUT_S)
        return agent

    with contextlib.ExitStack() as agents:
        yield start_agent


@pytest.fixture
def remote(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[RemoteAgent]:
    """Returns a remote agent. An indirect parameter chooses its version of the protocol."""
    with RemoteAgent(getattr(request, "param", "1.0")) as agent:
        monkeypatch.setenv("A2A_URL", agent.url)
        yield agent


def children(client: Client, task_id: str) -> list:
    """Returns the children of a task in the order of their creation."""
    found = [client.get(child["id"]) for child in client.list(parent=task_id).items]
    return sorted(found, key=lambda child: child.raw["created_at"])


def next_question(client: Client, task_id: str) -> dict:
    (question,) = client.wait(task_id, until="input_required", timeout_s=TIMEOUT_S).questions
    return question


def wait_until_watching(client: Client, remote: RemoteAgent, task_id: str) -> None:
    def is_sent() -> bool:
        return any(step["name"] == "send" and step["status"] == "completed" for step in client.steps(task_id))

    until(lambda: remote.states() == ["WORKING"] and is_sent(), "the bridge waits for the remote task", TIMEOUT_S)


def test_only_a_rejected_patch_reaches_the_expert(client: Client, start: Start) -> None:
    start("large", "coder.py", "large")
    start("small", "coder.py", "small")
    for issue, authors in [("typo", ["small"]), ("deadlock", ["small", "large"])] * 3:
        task = client.wait(client.submit(Task("fix", issue)).id, timeout_s=TIMEOUT_S)
        assert task.result == f"The {authors[-1]} model's patch for the {issue}"
        assert [child.assigned_agent_id for child in children(client, task.id)] == authors


def test_an_escalation_waits_for_an_expert(client: Client, start: Start) -> None:
    start("small", "coder.py", "small")
    task = client.submit(Task("fix", "deadlock"))
    until(lambda: [child.status for child in children(client, task.id)] == ["completed", "ready"], "it escalates", TIMEOUT_S)
    start("large", "coder.py", "large")
    assert client.wait(task.id, timeout_s=TIMEOUT_S).result == "The large model's patch for the deadlock"


def test_rejected_patches_lower_the_learned_level_but_the_cheap_agent_stays_first(client: Client, start: Start) -> None:
    start("large", "coder.py", "large")
    start("small", "coder.py", "small")
    for _ in range(30):
        assert client.wait(client.submit(Task("fix", "deadlock")).id, timeout_s=TIMEOUT_S).status == "completed"
    until(lambda: client.agent("small")["learned"]["capabilities"]["code"] < 0.5, "the level is below the task's", TIMEOUT_S)
    assert (
        client.wait(client.submit(Task("fix", "typo")).id, timeout_s=TIMEOUT_S).result == "The small model's patch for the typo"
    )


def test_tool_calls_are_children_and_a_new_supervisor_repeats_no_model_call(
    client: Client, provider: FakeProvider, start: Start
) -> None:
    start("specialists-1", "specialists.py").stop()  # The types stay published, and their tasks wait.
    first = start("supervisor-1", "supervisor.py")
    task = client.submit(Task("plan_trip", "A weekend in Paris", max_cost="0.50 USD"))
    until(lambda: len(children(client, task.id)) == 2 and client.get(task.id).status == "waiting", "it waits", TIMEOUT_S)
    first.stop()
    start("supervisor-2", "supervisor.py")
    start("specialists-2", "specialists.py")

    done = client.wait(task.id, timeout_s=TIMEOUT_S)
    assert (done.result, done.assigned_agent_id, done.warnings) == (TEXT, "supervisor-2", [])
    results = ["A flight for your trip to Paris", "A hotel for your trip to Paris"]
    assert sorted(child.result for child in children(client, task.id)) == results
    assert [request.turn for request in provider.requests] == [0, 1]
    asked, told = provider.requests
    assert {name: schema["required"] for name, schema in asked.tools.items()} == {"find_flight": ["city"], "find_hotel": ["city"]}
    assert "Find a hotel in a city." in json.dumps(asked.body["tools"])
    assert all(result in json.dumps(told.body) for result in results)
    assert client.cost(task.id)["total"]["money"] == provider.charged["money"] + 30_000


def test_any_task_type_becomes_a_tool_that_providers_accept(
    client: Client, provider: FakeProvider, cluster: LocalCluster, tmp_path: Path
) -> None:
    city = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
    schemas_and_data = {
        "web.search": ({"type": "string"}, "hotels"),
        "web_search": (city, {"city": "Rome"}),
        "web:search": ({"type": "array", "items": {"$ref": "#/$defs/City"}, "$defs": {"City": city}}, [{"city": "Oslo"}]),
        "3d": ({"type": "array", "items": {"anyOf": [{"type": "integer"}, {"$ref": "#"}]}}, [1, [2]]),
        "untyped": (None, {"any": "thing"}),
        "choice": (city | {"anyOf": [{"required": ["city"]}]}, {"city": "Bern"}),
    }
    names = ["web_search", "web_search_2", "web_search_3", "_3d", "untyped", "choice"]
    calls = []
    for name, (task_type, (schema, data)) in zip(names, schemas_and_data.items(), strict=True):
        client.publish_task_type(task_type, input_schema=schema)
        calls.append((name, data if schema == city else {"data": data}))
    provider.script = lambda request: Reply("Done.") if request.turn else Reply(tool_calls=calls)
    (code,) = [block.code for block in read_blocks(GUIDE) if block.title == "supervisor.py"]
    supervisor = tmp_path / "supervisor.py"
    supervisor.write_text(code.replace('["find_flight", "find_hotel"]', repr(list(schemas_and_data))))

    with Process([sys.executable, str(supervisor)], environment={"TASKQUORUM_SERVER": cluster.url}):
        task = client.submit(Task("plan_trip", "Anywhere"))
        until(lambda: len(children(client, task.id)) == len(calls), "each tool call has started a child", TIMEOUT_S)

    sent = {child.raw["task_type"]: child.raw["task_data"] for child in children(client, task.id)}
    assert sent == {task_type: data for task_type, (_, data) in schemas_and_data.items()}
    tools = provider.requests[0].tools
    assert list(tools) == names
    for name, arguments in calls:
        assert re.fullmatch(r"[A-Za-z_][A-Za-z0-9_-]{0,63}", name)
        assert tools[name]["type"] == "object" and "anyOf" not in tools[name]
        jsonschema.validate(arguments, tools[name])


@pytest.mark.slow
def test_the_model_can_correct_its_arguments(client: Client, provider: FakeProvider, start: Start) -> None:
    replies = [Reply(tool_calls=[("find_hotel", {"city": city})]) for city in (7, "Rome")] + [Reply("Booked.")]
    provider.script = lambda request: replies[request.turn]
    start("specialists", "specialists.py")
    start("supervisor", "supervisor.py")
    task = client.wait(client.submit(Task("plan_trip", "A night in Rome")).id, timeout_s=TIMEOUT_S)
    assert task.result == "Booked."
    assert [child.status for child in children(client, task.id)] == ["failed", "completed"]
    assert [request.turn for request in provider.requests] == [0, 1, 2]
    assert "/city" in json.dumps(provider.requests[1].body)


@pytest.mark.slow
def test_remote_questions_are_asked_once_although_the_bridge_is_replaced(
    client: Client, remote: RemoteAgent, start: Start
) -> None:
    bridge = start("bridge-0", "bridge.py")
    task = client.submit(Task("translate", "Good morning"))
    for number, (prompt, answer) in enumerate(zip(QUESTIONS, ["French", "casual"], strict=True), 1):
        question = next_question(client, task.id)
        assert question["prompt"] == prompt
        bridge.stop()
        bridge = start(f"bridge-{number}", "bridge.py")
        client.give_input(task.id, answer, question=question["id"])
    done = client.wait(task.id, timeout_s=TIMEOUT_S)
    assert (done.result, done.assigned_agent_id, done.warnings) == ("Good morning, French, casual", "bridge-2", [])
    assert (remote.messages, remote.states()) == (["Good morning", "French", "casual"], ["COMPLETED"])


@pytest.mark.slow
def test_stopping_the_bridge_leaves_the_remote_task_running(client: Client, remote: RemoteAgent, start: Start) -> None:
    bridge = start("bridge-1", "bridge.py")
    task = client.submit(Task("translate", "work"))
    wait_until_watching(client, remote, task.id)
    bridge.stop()
    assert remote.states() == ["WORKING"]
    start("bridge-2", "bridge.py")
    remote.may_finish.set()
    assert client.wait(task.id, timeout_s=TIMEOUT_S).result == "work"
    assert remote.messages == ["work"]


@pytest.mark.slow
def test_an_attempt_that_times_out_leaves_the_remote_task_running(client: Client, remote: RemoteAgent, start: Start) -> None:
    start("bridge", "bridge.py")
    task = client.submit(Task("translate", "work", run_ms=3000, retry=10))
    until(lambda: client.get(task.id).raw["attempts"] > 1, "the second attempt starts", TIMEOUT_S)
    remote.may_finish.set()
    assert client.wait(task.id, timeout_s=TIMEOUT_S).result == "work"
    assert remote.messages == ["work"]


@pytest.mark.slow
def test_a_message_is_not_repeated_if_the_bridge_dies_while_sending(client: Client, remote: RemoteAgent, start: Start) -> None:
    remote.may_respond.clear()
    bridge = start("bridge-1", "bridge.py")
    task = client.submit(Task("translate", "work"))
    until(lambda: remote.states() == ["WORKING"], "the message arrives", TIMEOUT_S)
    bridge.kill()
    remote.may_respond.set()
    remote.may_finish.set()
    start("bridge-2", "bridge.py")
    assert client.wait(task.id, timeout_s=TIMEOUT_S).result == "work"
    assert remote.messages == ["work"]


@pytest.mark.slow
def test_an_answer_is_not_repeated_if_the_bridge_dies_while_sending(client: Client, remote: RemoteAgent, start: Start) -> None:
    bridge = start("bridge-1", "bridge.py")
    task = client.submit(Task("translate", "Good morning"))
    question = next_question(client, task.id)
    remote.may_respond.clear()
    client.give_input(task.id, "French", question=question["id"])
    until(lambda: "French" in remote.messages, "the answer arrives", TIMEOUT_S)
    bridge.kill()
    remote.may_respond.set()
    start("bridge-2", "bridge.py")
    assert next_question(client, task.id)["prompt"] == QUESTIONS[1]
    assert remote.messages == ["Good morning", "French"]


@pytest.mark.slow
@pytest.mark.parametrize("remote", ["0.3"], indirect=True)
def test_a_person_decides_about_a_message_that_cannot_be_found(client: Client, remote: RemoteAgent, start: Start) -> None:
    bridge = start("bridge-1", "bridge.py")
    task = client.submit(Task("translate", "silent"))
    until(lambda: remote.task_ids, "the message arrives", TIMEOUT_S)
    bridge.stop()
    start("bridge-2", "bridge.py")
    has_arrived = next_question(client, task.id)
    remote.may_finish.set()
    until(lambda: remote.states() == ["COMPLETED"], "the remote task completes", TIMEOUT_S)
    client.give_input(task.id, True, question=has_arrived["id"])
    which_task = next_question(client, task.id)
    assert which_task["prompt"] == "What is the remote task's id?"
    client.give_input(task.id, remote.task_ids[0], question=which_task["id"])
    assert client.wait(task.id, timeout_s=TIMEOUT_S).result == "silent"
    assert remote.messages == ["silent"]


@pytest.mark.slow
def test_a_silent_remote_agent_gets_the_message_once(client: Client, remote: RemoteAgent, start: Start) -> None:
    start("bridge", "bridge.py")
    task = client.submit(Task("translate", "silent"))
    until(lambda: remote.task_ids, "the message arrives", TIMEOUT_S)
    with pytest.raises(TimeoutError):
        client.wait(task.id, until="input_required", timeout_s=SILENCE_S)
    remote.may_finish.set()
    done = client.wait(task.id, timeout_s=TIMEOUT_S)
    assert (done.result, done.raw["attempts"], remote.messages) == ("silent", 1, ["silent"])


def test_every_kind_of_remote_outcome_reaches_the_task(client: Client, remote: RemoteAgent, start: Start) -> None:
    results = {
        "status": "Bonjour",
        "reply": "Bonjour",
        "data": 'In French:\n{"greeting": "Bonne journée"}',
        "file": '{"url": "https://example.org/bonjour.pdf"}',
    }
    errors = {
        "fail": ("remote_failed", "FAILED: The dictionary is missing."),
        "nothing": ("no_remote_result", "The remote agent completed without a result. Check its log."),
    }
    start("bridge", "bridge.py")
    submitted = {text: client.submit(Task("translate", text)) for text in [*results, *errors]}
    ended = {text: client.wait(task.id, timeout_s=TIMEOUT_S) for text, task in submitted.items()}
    assert {text: ended[text].result for text in results} == results
    assert {text: (ended[text].error["code"], ended[text].error["message"]) for text in errors} == errors
    assert sorted(remote.messages) == sorted(submitted)


@pytest.mark.parametrize(("moment", "remote"), [("sending", "1.0"), ("working", "0.3"), ("asking", "0.3")], indirect=["remote"])
@pytest.mark.slow_cases
def test_cancelling_the_task_cancels_the_remote_task(moment: str, client: Client, remote: RemoteAgent, start: Start) -> None:
    bridge = start("bridge-1", "bridge.py")
    if moment == "sending":
        remote.may_respond.clear()
    task = client.submit(Task("translate", "Good morning" if moment == "asking" else "work"))
    if moment == "sending":
        until(lambda: remote.states() == ["WORKING"], "the message arrives", TIMEOUT_S)
    elif moment == "working":
        wait_until_watching(client, remote, task.id)
    else:
        next_question(client, task.id)
        bridge.stop()
        start("bridge-2", "bridge.py")
    client.cancel(task.id)
    assert client.wait(task.id, timeout_s=TIMEOUT_S).status == "cancelled"
    assert (remote.states(), len(remote.messages)) == (["CANCELED"], 1)

"""Tests the endpoint and the bridge with the official `mcp` client, on three real nodes without tokens."""

import asyncio
import sys
from collections.abc import Iterator
from typing import Any, Literal

import pytest

from tests.integrations.mcp_support import CURRENT, TASKS, TIMEOUT_S, HttpClient, StdioClient, running_cluster
from tests.support.cluster import Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def nodes(only_loopback: None) -> Iterator[Cluster]:
    with running_cluster(3) as cluster:
        yield cluster


def connect(nodes: Cluster, transport: str, **options: Any) -> Any:
    """Returns an official client for a follower's URL or for the bridge. The package is imported only inside the namespace."""
    from mcp import Client, StdioServerParameters

    bridge = StdioServerParameters(command=sys.executable, args=["-m", "taskquorum", "mcp", "--server", nodes.servers])
    return Client(bridge if transport == "stdio" else f"{nodes.follower().url}/mcp", **options)


class Person:
    """Fills in every form with the same answer."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    async def __call__(self, context: Any, params: Any) -> Any:
        from mcp.types import ElicitResult

        self.asked.append(params.message)
        return ElicitResult(action="accept", content={"answer": "blue"})


def tasks_extension(person: Person) -> Any:
    """Returns a client extension that polls an MCP task until it has a result, and passes its forms to the person."""
    from mcp import types
    from mcp.client.extension import ClientExtension, ResultClaim
    from pydantic import ConfigDict

    class Handle(types.Result):
        result_type: Literal["task"]
        task_id: str

    class Status(types.Result):
        model_config = ConfigDict(extra="allow")

    async def follow(handle: Handle, context: Any) -> types.CallToolResult:
        async def send(method: str, **params: Any) -> dict[str, Any]:
            request = types.Request[dict[str, Any], str](method=method, params={"taskId": handle.task_id, **params})
            return (await context.session.send_request(request, Status)).model_dump(by_alias=True)

        async with asyncio.timeout(TIMEOUT_S):
            while (task := await send("tasks/get"))["status"] != "completed":
                for key, form in task.get("inputRequests", {}).items():
                    filled = await person(context, types.ElicitRequestFormParams.model_validate(form["params"]))
                    await send("tasks/update", inputResponses={key: {"action": filled.action, "content": filled.content}})
                await asyncio.sleep(0.05)
        person.asked.append("followed a task")
        return types.CallToolResult.model_validate(task["result"])

    class Tasks(ClientExtension):
        identifier = TASKS

        def claims(self) -> list[ResultClaim[Handle]]:
            return [ResultClaim(result_type="task", model=Handle, resolve=follow)]

    return Tasks()


COLOUR = {"task_type": "ask", "data": [{"enum": ["red", "blue"]}]}


@pytest.mark.parametrize("transport", ["http", "stdio"])
@pytest.mark.parametrize(("mode", "version"), [("auto", CURRENT), ("legacy", "2025-11-25")])
async def test_the_official_client_uses_tools_and_forms(nodes: Cluster, transport: str, mode: str, version: str) -> None:
    from mcp import MCPError

    person = Person()
    async with connect(nodes, transport, mode=mode, elicitation_callback=person) as client:
        assert client.protocol_version == version
        tools = {tool.name: tool for tool in (await client.list_tools()).tools}
        assert tools["shorten"].description == "Shorten a text to its first words."
        assert tools["shorten"].input_schema["properties"].keys() == {"text", "words", "key"}

        short = await client.call_tool("shorten", {"text": "so much depends", "words": 1})
        assert (short.is_error, short.structured_content["result"]) == (False, "so")
        drawn = await client.call_tool("run_task", {"task_type": "draw"})
        assert "$blob" in drawn.structured_content["result"]["picture"]
        stuck = (await client.call_tool("submit_task", {"task_type": "nobody"})).structured_content
        assert "task type" in (await client.call_tool("explain_task", {"id": stuck["id"]})).structured_content["why"]
        assert (await client.call_tool("shorten", {})).is_error
        with pytest.raises(MCPError, match="there is no tool 'größe'"):
            await client.call_tool("größe", {})

        asked = (await client.call_tool("run_task", COLOUR)).structured_content
        if (mode, transport) == ("legacy", "http"):
            assert "taskquorum input" in asked["questions"][0]["answer_with"] and not person.asked
        else:
            assert (asked["result"], person.asked) == (["blue"], ["Question 1?"])


@pytest.mark.parametrize("transport", ["http", "stdio"])
async def test_a_client_extension_follows_an_mcp_task(nodes: Cluster, transport: str) -> None:
    person = Person()
    async with connect(nodes, transport, elicitation_callback=person, extensions=[tasks_extension(person)]) as client:
        assert (await client.call_tool("run_task", COLOUR)).structured_content["result"] == ["blue"]
    assert person.asked == ["Question 1?", "followed a task"]


def test_any_node_continues_a_call_that_another_began(nodes: Cluster) -> None:
    first, second, third = (HttpClient(node, capabilities={"elicitation": {}}) for node in nodes.alive)
    asking = first.call("run_task", COLOUR)
    responses = {key: {"action": "accept", "content": {"answer": "red"}} for key in asking["inputRequests"]}
    done = second.call("run_task", COLOUR, requestState=asking["requestState"], inputResponses=responses)
    assert done["structuredContent"]["result"] == third.use("get_task", id=asking["requestState"])["result"] == ["red"]


def test_a_node_without_tokens_refuses_a_foreign_host_and_origin(nodes: Cluster) -> None:
    mcp = HttpClient(nodes.alive[0])
    for headers in ({"Host": "pages.example"}, {"Origin": "http://pages.example"}, {"Origin": "null"}):
        assert mcp.send("tools/list", headers=headers).status == 403


def test_the_bridge_survives_the_death_of_the_node_on_which_a_call_waits(nodes: Cluster) -> None:
    leader, survivor = nodes.leader(), nodes.follower()

    def started() -> list[Any]:
        return survivor.call("GET", "/tasks/distributed?label=test=failover", timeout_s=TIMEOUT_S).body.get("items", [])

    with StdioClient(f"{leader.url},{survivor.url}") as bridge:
        bridge.initialize({})
        bridge.start("tools/call", name="run_task", arguments={"task_type": "hold", "labels": {"test": "failover"}})
        (task,) = until(started, "the task exists", TIMEOUT_S)
        leader.kill()
        path = f"/tasks/{task['id']}/signals/go"
        until(
            lambda: survivor.call("POST", path, 1, TIMEOUT_S, Idempotency_Key="go").status == 200, "the signal is sent", TIMEOUT_S
        )
        assert bridge.read()["result"]["structuredContent"]["id"] == task["id"]
    assert HttpClient(survivor).finished(task["id"])["result"] == 1
    assert len(until(started, "the tasks are listed", TIMEOUT_S)) == 1
    nodes.restart(leader)


@pytest.mark.parametrize("mode", ["auto", "legacy"])
@pytest.mark.parametrize("transport", ["http", "stdio"])
async def test_a_call_that_timed_out_is_joined_by_its_retry(nodes: Cluster, transport: str, mode: str) -> None:
    from mcp import MCPError

    task_type = f"nobody-{transport}-{mode}"
    async with connect(nodes, transport, mode=mode) as client:
        with pytest.raises(MCPError):
            await client.call_tool("run_task", {"task_type": task_type}, read_timeout_seconds=1)
        result = await client.call_tool("run_task", {"task_type": task_type})
    tasks = HttpClient(nodes.leader()).use("list_tasks", task_type=task_type)["tasks"]
    assert [task["id"] for task in tasks] == [result.structured_content["id"]]

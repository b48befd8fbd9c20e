"""Tests how an agent publishes its task types, and that it still runs their tasks if that fails."""

import asyncio
from dataclasses import dataclass

import pytest

from taskquorum import Agent, Client, ForbiddenError, Task
from taskquorum.client.transport import Link
from tests.support.agent_commands import WAIT_S, patient_node  # noqa: F401 — it is a fixture.
from tests.support.cluster import Node
from tests.support.fleet import agent_in_thread
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
# ruff: noqa: F811


@dataclass
class Greeting:
    name: str


async def greet(ctx, data: Greeting) -> str:
    """Greets a person.

    The greeting is in English.
    """
    return f"Hello, {data.name}!"


def echo(ctx, data):
    return data


def published(client: Client, last: str, **options: str) -> dict[str, tuple]:
    """Waits until the type `last` is published, and returns the description and schema of each published type."""

    def listed() -> dict[str, tuple] | None:
        items = [one for one in client.task_types(**options) if one["published"]]
        found = {one["name"]: (one["description"], one["input_schema"]) for one in items}
        return found if last in found else None

    return until(listed, f"{last} is published", WAIT_S)


def test_types_are_published_and_a_rejected_one_still_runs(patient_node: Node, caplog) -> None:
    agent = Agent(patient_node.url, publish=True)
    agent.add("greet", greet)
    agent.add("hidden", echo, publish=False)
    agent.add("huge", echo, input_schema={"description": "x" * 100_000})
    agent.add("bare/é", echo)
    agent.add("own", echo, description="x" * 5_000, input_schema={"type": "string"})
    with Client(patient_node.url) as client, agent_in_thread(agent):
        assert published(client, "own") == {
            "greet": (
                "Greets a person.\n\nThe greeting is in English.",
                {"type": "object", "properties": {"name": {"type": "string"}}, "required": ["name"]},
            ),
            "bare/é": ("", None),
            "own": ("x" * 4_095 + "…", {"type": "string"}),
        }
        assert "'huge' was not published" in caplog.text
        assert client.submit(Task("huge", 1), wait=True).result == 1
        assert client.submit(Task("greet", {"name": "Ada"}), wait=True).result == "Hello, Ada!"
        assert client.submit(Task("greet", {}), wait=True).error["code"] == "data_wrong_type"


def test_an_agent_of_one_tenant_publishes_only_for_it(patient_node: Node) -> None:
    agent = Agent(patient_node.url, labels={"taskquorum.tenant": "research"})
    agent.add("private", echo, description="For one tenant.")
    with Client(patient_node.url) as client, agent_in_thread(agent):
        published(client, "private", tenant="research")
        assert "private" not in [one["name"] for one in client.task_types()]


def test_a_rejection_causes_one_warning_for_each_task_type(patient_node: Node, monkeypatch, caplog) -> None:
    once = Link.once

    async def rejecting(link, method, path, **options):
        if path.startswith("/task-types/"):
            raise ForbiddenError("a scope is missing")
        return await once(link, method, path, **options)

    monkeypatch.setattr(Link, "once", rejecting)
    agent = Agent(patient_node.url, publish=True)
    agent.add("greet", greet)
    agent.add("echo", echo)
    with Client(patient_node.url) as client, agent_in_thread(agent):
        assert client.submit(Task("greet", {"name": "Ada"}), wait=True, timeout_s=WAIT_S).result == "Hello, Ada!"
        until(lambda: "'echo' was not published" in caplog.text, "the agent warns", WAIT_S)
    assert caplog.text.count("not published") == 2


def test_mistakes_are_refused_before_the_agent_connects() -> None:
    def binary(ctx, data: bytes): ...

    agent = Agent("http://127.0.0.1:1")
    with pytest.raises(TypeError, match="annotate the function's data"):
        agent.add("greet", greet, input_schema=Greeting)
    agent.add("binary", binary, publish=True)
    with pytest.raises(ValueError, match=r"'binary' has publish=True.*bytes"):
        asyncio.run(agent.serve())

"""The Python examples of the pages on steps, run as they stand."""

import asyncio
import re
import types
from pathlib import Path
from typing import Any

import pytest

import taskquorum
from taskquorum import Agent, Client, Task
from testkit.cluster import Cluster

pytestmark = pytest.mark.cluster

DOCS = Path(__file__).parents[2] / "docs"


def run_python(name: str, **names: Any) -> dict[str, Any]:
    program = "\n".join(re.findall(r"^```python\n(.*?)^```", (DOCS / name).read_text(), re.M | re.S))
    known = {"taskquorum": taskquorum, "asyncio": asyncio, "Task": Task, **names}
    exec(compile(program, name, "exec"), known)
    return known


def test_the_pages_on_steps(shared: Cluster, serving: Any) -> None:
    async def ask_model(prompt):
        return types.SimpleNamespace(text="Because.", tokens=12)

    agent = Agent(shared.servers, slots=4)
    agent.add("plan", lambda ctx, question: question.split())
    agent.add("research", lambda ctx, topic: f"on {topic}")
    outside = {"fetch": lambda url: {"parts": ["a", "b"]}, "summarise": str.upper, "send_refund": lambda order: order}
    run_python("steps.md", agent=agent, find_refund=None, **outside)
    run_python("waiting.md", agent=agent)
    with Client(shared.servers) as client:
        answer = run_python("model-calls.md", agent=agent, client=client, ask_model=ask_model)["task"]
        tasks = [Task("article", "x"), Task("refund", 7), Task("supervise", "bees dance"), Task("watch", 11)]
        with serving(agent):
            results = [client.wait(task.id, timeout_s=60).result for task in [*client.submit_many(tasks), answer]]
        assert results == ["A B", 7, ["on bees", "on dance"], 11, "Because."]
        assert client.budget("support")["units"]["tokens"]["spent"] == 12


def test_the_page_on_blobs(shared: Cluster, serving: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its agent has the functions before the first task is submitted."""
    monkeypatch.chdir(tmp_path)
    Path("letter.txt").write_text("dear agent")
    agent = Agent(shared.servers)
    blocks = [
        block.split("\n\n\n") for block in re.findall(r"^```python\n(.*?)^```", (DOCS / "blobs.md").read_text(), re.M | re.S)
    ]
    with Client(shared.servers) as client:
        names = {"agent": agent, "client": client, "Task": Task}
        exec("\n".join(function for function, _ in blocks), names)
        with serving(agent):
            exec("\n".join(calls for _, calls in blocks), names)
            assert client.wait(names["counted"].id).result == {"a": 5_000_000, "b": 7_000_000}
    assert Path("loud.txt").read_text() == "DEAR AGENT"

"""The course of the demo over fake servers and real agent processes: both deaths, and the comparison."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from typing import Any

import orjson
import pytest

from taskquorum_server.tools.demo import DemoOptions, provider
from taskquorum_server.tools.demo.drive import Course
from taskquorum_server.tools.dev_cluster import AgentSpec, Child, Fleet

from .fake import FakeServer
from .fake_cluster import FakeCluster
from .test_demo import folder

__all__ = ["folder"]


class FakeNode(Child):
    """A node that is a fake server in this process."""

    server: FakeServer
    stopping: asyncio.Task[None] | None = None

    @property
    def running(self) -> bool:
        return True

    async def start(self) -> None:
        if self.stopping is not None:
            await self.stopping
        await self.server.start(int(self.command[0]))

    def kill(self, number: int = 9) -> float:
        self.server.cluster.leader = None
        self.stopping = asyncio.create_task(self._die())
        return time.monotonic()

    async def _die(self) -> None:
        await self.server.stop()
        self.server.cluster.leader = "node-2"

    async def stop(self) -> None:
        await self.server.stop()


class MortalAgent(Child):
    """An agent process whose lease runs out as soon as it is killed."""

    cluster: FakeCluster

    def kill(self, number: int = 9) -> float:
        at = super().kill()
        self.expiring = asyncio.create_task(self.cluster.expire(self.name))
        return at


class OneSlotCluster(FakeCluster):
    """Gives an agent one task at a time, as the demo's agents ask."""

    def __init__(self) -> None:
        super().__init__()
        self.servers: list[FakeServer] = []

    def assign(self, agent_id: str) -> None:
        # Unlike a node's, the fake's submit is not atomic: a task assigned during it would start before the watch's revision.
        if not any("GET /api/v1/watch" in server.requests for server in self.servers):
            return
        ready = next((task for task in self.tasks.values() if task["status"] == "ready"), None)
        if ready is not None and not self.held_by(agent_id):
            ready["epoch"] += 1
            ready["assigned_agent_id"], ready["status"] = agent_id, "assigned"


class FakeFleet(Fleet):
    """Three addresses of one fake cluster; agents are processes."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, nodes=3)
        self.cluster = OneSlotCluster()
        self.cluster.leader = "node-1"
        for name, url in self.urls.items():
            node = FakeNode(name, [url.rsplit(":", 1)[1]], directory / "none.log")
            node.server = FakeServer(self.cluster)
            self.cluster.servers.append(node.server)
            self.nodes[name] = node

    def add_agent(self, spec: AgentSpec) -> Child:
        planned = super().add_agent(spec)
        child = MortalAgent(planned.name, planned.command, planned.log)
        child.cluster = self.cluster
        self.agents[spec.name] = child
        return child


async def run_course(folder: Path, out: Path, *, files: int = 8, json: bool = True) -> tuple[int, Course]:
    options = DemoOptions(folder=folder, files=files, report=out / "report.html", json=json)
    course = Course(options, FakeFleet(out / "fleet"))
    return await asyncio.wait_for(course.run(), 60), course


async def test_the_demo_survives_both_deaths_and_compares(
    folder: Path, tmp_path_factory: pytest.TempPathFactory, capsys: pytest.CaptureFixture[str]
) -> None:
    out = tmp_path_factory.mktemp("out")
    code, course = await run_course(folder, out)
    summary = orjson.loads(capsys.readouterr().out)
    assert code == 0, summary
    assert summary["different"] == []
    assert summary["lost"] == 0
    assert summary["leader_recovery_s"] > 0
    assert summary["duplicates_refused"] == summary["tasks_moved"]
    assert sum(summary["completed_by_agent"].values()) == summary["tasks"] - 1
    bill = summary["provider"]
    assert (bill["calls_needed"], bill["charges"], bill["requests"]) == (40, 40, 41)
    assert (bill["paid_twice"], bill["answered_by_key"]) == (0, 1)
    assert bill["spared_by_checkpoints"] >= 3
    page = (out / "report.html").read_text()
    assert "Nothing was lost" in page and "killed" in page
    assert not any(child.running for child in course.fleet.agents.values())


async def test_a_wrong_result_is_noticed(
    folder: Path, tmp_path_factory: pytest.TempPathFactory, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    original = FakeCluster.result

    async def forge(self: FakeCluster, agent_id: str, item: dict[str, Any]) -> dict[str, Any]:
        if self.tasks[item["task_id"]]["task_type"] == "idf" and "documents" in item["result"]:  # Not the dead agent's.
            item["result"]["documents"] += 1
        return await original(self, agent_id, item)

    monkeypatch.setattr(FakeCluster, "result", forge)
    code, _ = await run_course(folder, tmp_path_factory.mktemp("out"))
    summary = orjson.loads(capsys.readouterr().out)
    assert code == 1
    assert summary["different"] == ["idf"]


async def test_a_provider_without_keys_charges_the_call_in_flight_twice(
    folder: Path, tmp_path_factory: pytest.TempPathFactory, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """That call alone: checkpoints still spare the earlier ones. Two files are the smallest job."""
    monkeypatch.setattr(provider, "idempotency_key", lambda request: "")
    code, course = await run_course(folder, tmp_path_factory.mktemp("out"), files=2, json=False)
    assert code == 1
    assert course.findings.spared_by_checkpoints() >= 3
    for shown in (capsys.readouterr().out, course.options.report.read_text()):
        assert "did NOT pass: 1 call paid twice; 11 charges for 10 calls" in shown


async def test_lost_checkpoints_are_noticed_although_keys_keep_the_bill_right(
    folder: Path, tmp_path_factory: pytest.TempPathFactory, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    original = FakeCluster.expire

    async def forget(self: FakeCluster, agent_id: str) -> None:
        for task in self.tasks.values():
            task["checkpoint"] = None
        await original(self, agent_id)

    monkeypatch.setattr(FakeCluster, "expire", forget)
    code, _ = await run_course(folder, tmp_path_factory.mktemp("out"), files=2)
    bill = orjson.loads(capsys.readouterr().out)["provider"]
    assert code == 1
    assert (bill["paid_twice"], bill["spared_by_checkpoints"]) == (0, 0)
    assert bill["repeated_after_checkpoint"] >= 3

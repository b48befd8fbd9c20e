"""State of the fake cluster, which assigns each ready task to any agent that supports its type."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any
from uuid import uuid4

from taskquorum.common.protocol import MACHINE_VERSION_FLOOR
from tests.support.waiting import TIMEOUT_S

REFUSED = "no server takes this"
"""A value that the fake server rejects as a result or checkpoint. A poll that contains it is rejected entirely."""
ENDED = {"completed", "failed", "skipped", "cancelled"}


class FakeCluster:
    """State shared by any number of fake servers."""

    def __init__(self) -> None:
        self.machine_version = MACHINE_VERSION_FLOOR
        self.tasks: dict[str, dict[str, Any]] = {}
        self.agents: dict[str, dict[str, Any]] = {}
        self.polls: list[dict[str, Any]] = []
        """Bodies of all poll and report requests received so far."""
        self.streams: list[dict[str, Any]] = []
        self.started: list[tuple[str, int]] = []
        """The task id and epoch of every attempt that an agent has reported as started."""
        self.confirm_start = False
        self.lease_ms = 4000
        self.heartbeat_ms = 50
        self.ends: Counter[str] = Counter()
        """Number of accepted results for each task. A retry of the same result is not counted again."""
        self.progress: list[dict[str, Any]] = []
        self.commands: list[dict[str, Any]] = []
        self.calls: list[dict[str, Any]] = []
        self.bids: list[dict[str, Any]] = []
        self.revision = 0
        self.mute_beats = False
        self.withhold_held = False
        self.ahead_type: str | None = None
        """Tasks of this type are prefetched by an agent that is already running another task."""
        self.changed = asyncio.Condition()

    async def touch(self, task: dict[str, Any], status: str) -> None:
        """Changes a task's status and wakes all waiters."""
        self.revision += 1
        task["status"] = status
        task["revision"] = self.revision
        await self.nudge()

    async def until(self, condition: Any, timeout_s: float = TIMEOUT_S) -> None:
        """Waits until `condition()` is true, checking it after every change."""
        async with asyncio.timeout(timeout_s):
            async with self.changed:
                await self.changed.wait_for(condition)

    async def nudge(self) -> None:
        async with self.changed:
            self.changed.notify_all()

    async def add(self, wire: dict[str, Any]) -> dict[str, Any]:
        task_id = wire.get("id") or str(uuid4())
        if task_id in self.tasks:
            return self.tasks[task_id]
        task = self.tasks[task_id] = {"id": task_id, "task_data": None, "epoch": 0, "assigned_agent_id": None, **wire}
        await self.touch(task, "ready")
        return task

    def held_by(self, agent_id: str) -> list[str]:
        held = [task for task in self.tasks.values() if task["status"] in ("assigned", "running")]
        return [task["id"] for task in held if task["assigned_agent_id"] == agent_id]

    def assign(self, agent_id: str) -> None:
        agent = self.agents[agent_id]
        for task in self.tasks.values():
            if task["status"] == "ready" and task["task_type"] in agent["task_types"]:
                if task["task_type"] == self.ahead_type and self.held_by(agent_id):
                    task["ahead"] = agent_id
                    continue
                task["epoch"] += 1
                task["assigned_agent_id"], task["status"] = agent_id, "assigned"

    def assignments(self, agent_id: str, held: list[Any]) -> list[dict[str, Any]]:
        known = {(item["task_id"], item["epoch"]) for item in held}
        found = []
        for task in self.tasks.values():
            mine = task["status"] in ("assigned", "running") and task["assigned_agent_id"] == agent_id
            ahead = task["status"] == "ready" and task.get("ahead") == agent_id
            if ahead and (task["id"], task["epoch"] + 1) not in known:
                shown = {"task_id": task["id"], "attempt": 1, "inputs": {}, "after": self.held_by(agent_id)}
                found.append(
                    {**shown, "epoch": task["epoch"] + 1, "task_type": task["task_type"], "task_data": task["task_data"]}
                )
            if mine and (task["id"], task["epoch"]) not in known:
                shown = {"task_id": task["id"], "attempt": 1, "inputs": {}}
                shown |= {key: task.get(key) for key in ("epoch", "task_type", "task_data", "checkpoint")}
                shown["run_ms"] = task.get("timeouts", {}).get("run_ms", 0)
                if self.confirm_start:
                    shown["confirm_start"] = True
                found.append(shown)
        return found

    async def result(self, agent_id: str, item: dict[str, Any]) -> dict[str, Any]:
        key = {"task_id": item["task_id"], "epoch": item["epoch"]}
        task = self.tasks.get(item["task_id"])
        done = task is not None and task["status"] in ENDED and task.get("finished") == (agent_id, item["epoch"])
        if done:
            return {**key, "accepted": True}
        if task is None or task["assigned_agent_id"] != agent_id or task["epoch"] != item["epoch"]:
            return {**key, "problem": {"status": 409, "code": "stale_epoch", "detail": "another attempt holds it"}}
        self.ends[task["id"]] += 1
        task["finished"] = (agent_id, item["epoch"])
        for following in [
            other for other in self.tasks.values() if other["status"] == "ready" and other.get("ahead") == agent_id
        ]:
            following["epoch"] += 1
            following["assigned_agent_id"] = agent_id
            await self.touch(following, "assigned")
        if item["status"] == "completed":
            task["result"] = item["result"]
            await self.touch(task, "completed")
        else:
            task["error"] = item["error"]
            await self.touch(task, "failed")
        return {**key, "accepted": True}

    def tell(self, report: dict[str, Any]) -> None:
        """Records a progress report, and saves its checkpoint on the task."""
        self.progress.append(report)
        task = self.tasks.get(report["task_id"])
        if task is not None and report.get("checkpoint") is not None:
            task["checkpoint"] = report["checkpoint"]

    async def start(self, agent_id: str, item: dict[str, Any]) -> bool:
        """Marks an attempt as running. Returns False if the agent does not hold this attempt."""
        task = self.tasks.get(item["task_id"])
        if task is None or (task["assigned_agent_id"], task["epoch"]) != (agent_id, item["epoch"]):
            return False
        if task["status"] == "assigned":
            self.started.append((item["task_id"], item["epoch"]))
            await self.touch(task, "running")
        return True

"""Runs a real node behind the API in the test's process. The test acts as both the scheduler and the agent."""

from __future__ import annotations

import asyncio
import json
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import SETTLED_STATUSES
from taskquorum_server import _native

from .fake import Api, serve_api


class Life:
    """Drives a real node that has a single agent with the id `a`."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.agent_epoch = 0

    async def ok(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """Sends a request, asserts that it succeeded and returns the JSON of the response."""
        answer = await self.api.call(method, path, body, **headers)
        assert answer.status < 400, (method, path, answer)
        return answer.json

    async def submit(self, **fields: Any) -> str:
        return str((await self.ok("POST", "/tasks/distributed", {"task_type": "t", **fields}))["id"])

    async def show(self, task_id: str) -> Any:
        """Requests the task from every read-only endpoint and returns it."""
        for what in ("events", "graph"):
            await self.ok("GET", f"/tasks/{task_id}/{what}")
        task = await self.ok("GET", f"/tasks/distributed/{task_id}?include=children,events")
        if task["status"] in SETTLED_STATUSES:  # Explaining an unfinished task needs the scheduler, which is not running.
            await self.ok("GET", f"/tasks/{task_id}/explain")
        return task

    async def join(self, *flags: str) -> None:
        """Registers the agent with each label in `flags` set to true, and waits until it appears in the scheduler's feed."""
        labels = {"x": "y", **dict.fromkeys(flags, "true")}
        agent = {"id": "a", "capabilities": {"nlp": 0.8}, "resources": {"slots": 9}, "labels": labels, "version": "1"}
        self.agent_epoch = (await self.ok("POST", "/agents", agent))["agent_epoch"]
        batch = None
        while batch is None or not json.loads(batch.objects("agents")):
            batch = await asyncio.to_thread(self.api.native.policy_wait, 5_000)
        # A batch can describe the agent more than once, in which case the last description is current.
        self.term, self.agent = batch.term, json.loads(batch.objects("agents"))[-1]

    async def assign(self, task_id: str) -> dict[str, Any]:
        """Assigns a ready task to the agent and returns the fields that identify the attempt in the agent's requests."""
        epoch = (await self.ok("GET", f"/tasks/distributed/{task_id}"))["epoch"]
        columns = struct.pack("<I", epoch), struct.pack("<I", self.agent["agent"]), struct.pack("<Q", self.agent["agent_epoch"])
        self.api.native.policy_assign(self.term, uuid_bytes(task_id), *columns, struct.pack("<6h", 1, 2, 3, 4, 5, -6))
        task = await self.ok("GET", f"/tasks/distributed/{task_id}?wait_ms=5000&until=assigned")
        assert task["status"] == "assigned", task
        return {"agent_id": "a", "epoch": task["epoch"]}


@asynccontextmanager
async def real_node(directory: Path) -> AsyncIterator[Life]:
    # The test's agent sends no heartbeats, so the default lease would expire on a busy machine.
    native = _native.Node(json.dumps({"node_id": "node-1", "data_dir": str(directory), "lease_ms": 60_000}).encode())
    loop, leads = asyncio.get_running_loop(), asyncio.Event()
    async with serve_api(native) as api:
        lead = api.node.on_elected

        def leading() -> None:
            lead()
            leads.set()

        api.node.on_elected = leading
        native.start()
        loop.add_reader(native.notify_fd(), api.node.on_notify)
        try:
            await asyncio.wait_for(leads.wait(), 30)
            yield Life(api)
        finally:
            loop.remove_reader(native.notify_fd())
            assert await asyncio.to_thread(native.stop, 10_000)

"""What a real node answers is what /openapi.json says: its calls are made on tasks that have lived, and the test kit compares.

The other tests of this folder have a fake node, whose rows are made up. Here Rust renders them; the test plays the policy.
"""

from __future__ import annotations

import asyncio
import json
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from taskquorum.common.ids import uuid_bytes
from taskquorum.common.protocol import SETTLED_STATUSES
from taskquorum_server import _native

from . import contract
from .fake import Api, read_head, serve_api


class Life:
    """A node with one agent, `a`."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.agent_epoch = 0

    async def ok(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """The JSON of an answer that is no refusal."""
        answer = await self.api.call(method, path, body, **headers)
        assert answer.status < 400, (method, path, answer)
        return answer.json

    async def submit(self, **fields: Any) -> str:
        return str((await self.ok("POST", "/tasks/distributed", {"task_type": "t", **fields}))["id"])

    async def show(self, task_id: str) -> Any:
        """The task by every call that only reads it."""
        for what in ("events", "graph"):
            await self.ok("GET", f"/tasks/{task_id}/{what}")
        task = await self.ok("GET", f"/tasks/distributed/{task_id}?include=children,events")
        if task["status"] in SETTLED_STATUSES:  # Of others only the policy can tell.
            await self.ok("GET", f"/tasks/{task_id}/explain")
        return task

    async def join(self) -> None:
        """Registers the agent, and waits until the policy knows it."""
        agent = {"id": "a", "capabilities": {"nlp": 0.8}, "resources": {"slots": 9}, "labels": {"x": "y"}, "version": "1"}
        self.agent_epoch = (await self.ok("POST", "/agents", agent))["agent_epoch"]
        batch = None
        while batch is None or not json.loads(batch.objects("agents")):
            batch = await asyncio.to_thread(self.api.native.policy_wait, 5_000)
        self.term, [self.agent] = batch.term, json.loads(batch.objects("agents"))

    async def assign(self, task_id: str) -> dict[str, Any]:
        """Gives a ready task to the agent: what reports on the attempt begin with."""
        epoch = (await self.ok("GET", f"/tasks/distributed/{task_id}"))["epoch"]
        columns = struct.pack("<I", epoch), struct.pack("<I", self.agent["agent"]), struct.pack("<Q", self.agent["agent_epoch"])
        self.api.native.policy_assign(self.term, uuid_bytes(task_id), *columns, struct.pack("<6h", 1, 2, 3, 4, 5, -6))
        task = await self.ok("GET", f"/tasks/distributed/{task_id}?wait_ms=5000&until=assigned")
        assert task["status"] == "assigned", task
        return {"agent_id": "a", "epoch": task["epoch"]}


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Life]:
    async with _life(tmp_path) as life:
        yield life


@asynccontextmanager
async def _life(directory: Path) -> AsyncIterator[Life]:
    native = _native.Node(json.dumps({"node_id": "node-1", "data_dir": str(directory)}).encode())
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


async def test_tasks_from_submit_to_end(node: Life) -> None:
    ok = node.ok
    await node.join()
    await ok("PUT", "/budgets/b", {"limits": {"tokens": 50}})
    await ok("PUT", "/quotas/q", {"requests_per_minute": 60})
    rules = {"concurrency": {"key": "c", "max": 1}, "rate_limit": {"key": "r", "per_minute": 60}}
    shared = {"budget": "b", "quotas": ["q"], "reads": ["doc:a"], "writes": ["doc:b"], "conflict_policy": {"prefer": "newest"}}
    needs = {"capabilities": {"nlp": {"min": 0.5}}, "resources": {"slots": 1}, "labels": {"x": "y"}}
    asks = {"retry": {"max_attempts": 2}, "timeouts": {"run_ms": 60_000}, "cost_estimate": {"tokens": 5}, "labels": {"a": "b"}}
    task = await node.submit(name="n", task_data={"n": 1}, requirements=needs, **rules, **shared, **asks)
    assert (await node.show(task)).keys() >= rules.keys() | shared.keys()

    attempt = await node.assign(task)
    await ok("GET", "/agents/a")
    given = (await ok("POST", "/agents/a/poll", {"agent_epoch": node.agent_epoch}))["assignments"]
    assert [one["task_id"] for one in given] == [task]
    await ok("POST", f"/tasks/{task}/start", attempt)
    log = [{"text": "line"}]
    await ok(
        "POST", f"/tasks/{task}/progress", {**attempt, "progress": 0.5, "message": "half", "checkpoint": {"c": 1}, "log": log}
    )
    await ok("POST", f"/tasks/{task}/spend", {**attempt, "cost": {"tokens": 2}})
    assert (await node.show(task))["checkpoint"] == {"c": 1}
    assert (await node.api.call("GET", f"/tasks/{task}/logs")).status == 200
    held = [{"task_id": task, "epoch": attempt["epoch"]}]
    await ok("POST", "/agents/a/heartbeat", {"agent_epoch": node.agent_epoch, "held": held})

    question = {"name": "q", "prompt": "?", "schema": {"type": "integer"}, "otherwise": 1, "deadline": "2100-01-01T00:00:00Z"}
    await ok("POST", f"/tasks/{task}/suspend", {**attempt, **question})
    assert (await node.show(task))["waits_for"]["name"] == "q"
    await ok("POST", f"/tasks/{task}/input", 5)
    attempt = await node.assign(task)
    [given] = (await ok("POST", "/agents/a/poll", {"agent_epoch": node.agent_epoch, "poll_seq": 1}))["assignments"]
    assert given["answers"] == [{"name": "q", "from": "input", "value": 5}]
    ended = {"task_id": task, "epoch": attempt["epoch"], "status": "completed", "result": {"r": 1}, "cost": {"tokens": 7}}
    report = {"agent_epoch": node.agent_epoch, "results": [ended, {**ended, "epoch": 9}, 5], "progress": [5]}
    assert [one["accepted"] for one in (await ok("POST", "/agents/a/report", report))["results"]] == [True, False, False]
    assert (await node.show(task))["result"] == {"r": 1}
    await ok("GET", f"/tasks/{task}/result")
    await ok("POST", "/tasks/wait", {"ids": [task, "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"]})
    for path in ("/budgets", "/budgets/b", "/quotas", "/quotas/q", "/agents?count=true", "/tasks/distributed?count=true"):
        await ok("GET", path)
    for path in ("/budgets/b", "/quotas/q"):
        await ok("DELETE", path)


async def test_graphs_failures_and_what_operators_do(node: Life) -> None:
    ok = node.ok
    await node.join()
    tasks = [{"name": "a", "task_type": "t"}, {"name": "b", "task_type": "t", "dependencies": ["a"]}]
    graph = await ok("POST", "/tasks/distributed", {"tasks": tasks, "join": {"policy": "quorum", "count": 1}})
    first, second = (one["id"] for one in graph["tasks"])
    for task in (graph["id"], first, second):
        await node.show(task)
    attempt = await node.assign(first)
    await ok("POST", f"/tasks/{first}/start", attempt)
    await ok("POST", f"/tasks/{first}/expand", {**attempt, "tasks": [{"name": "c", "task_type": "t"}]})
    await ok("POST", f"/tasks/{second}/cancel", {})
    await node.show(first)

    alone = await node.submit(gang={"id": "g", "size": 1})
    attempt = await node.assign(alone)
    await ok("POST", f"/tasks/{alone}/reschedule", {"exclude_agents": ["z"], "priority": 3})
    attempt = await node.assign(alone)
    error = {"code": "broken", "message": "no", "retryable": False}
    assert (await ok("POST", f"/tasks/{alone}/fail", {**attempt, "error": error}))["status"] == "failed"
    assert (await node.show(alone))["error"]["code"] == "broken"
    stale = await node.api.call("POST", f"/tasks/{alone}/complete", {**attempt, "result": 1})
    assert stale.status == 409
    await ok("POST", f"/tasks/{alone}/retry")
    await ok("POST", "/tasks/bulk", {"action": "cancel", "filter": {"task_type": "t"}})
    bidding = await node.submit(negotiate={"about": "deadline"}, deadline="2100-01-01T00:00:00Z")
    await ok("GET", f"/negotiations/{bidding}")
    await ok("POST", "/tasks/distributed?dry_run=true", {"tasks": tasks})
    await ok("POST", "/tasks/distributed", [{"task_type": "t"}, {"task_type": 5}, {"tasks": tasks}])
    for method, path in (
        ("POST", "/agents/a/drain"),
        ("DELETE", "/agents/a/drain"),
        ("POST", "/agents/a/reset"),
        ("DELETE", "/agents/a"),
    ):
        await ok(method, path)


async def test_what_agents_share(node: Life) -> None:
    ok = node.ok
    await ok("POST", "/leases", {"id": "l", "ttl_ms": 60_000})
    written = await ok("PUT", "/state/a/b", {"value": {"v": 1}, "lease": "l"})
    for path in ("/state/a/b", f"/state/a/b?revision={written['revision']}", "/state?prefix=a&count=true", "/leases/l"):
        await ok("GET", path)
    assert (await node.api.call("GET", "/state/a/b", If_None_Match=f'"{written["revision"]}"')).status == 304
    refused = await node.api.call("PUT", "/state/a/b", {"value": 2}, If_Match='"99"')
    assert (refused.status, refused.json["current"]["revision"]) == (412, written["revision"])
    token = (await ok("POST", "/locks/door/acquire", {"owner": "me", "ttl_ms": 60_000}))["token"]
    assert (await node.api.call("POST", "/locks/door/acquire", {"owner": "you", "ttl_ms": 60_000})).json["holder"][
        "owner"
    ] == "me"
    for path in ("/locks/door", "/locks"):
        await ok("GET", path)
    steps: list[Any] = [
        {"put": {"key": "k", "value": 1}},
        {"get": {"key": "k"}},
        {"submit": {"task_type": "t"}},
        {"delete": {"key": "k"}},
    ]
    assert (await ok("POST", "/txn", {"then": steps}))["succeeded"] is True
    await ok("POST", "/locks/door/renew", {"token": token})
    await ok("POST", "/locks/door/release", {"token": token})
    await ok("POST", "/signals/paid", {"amount": 5})
    await ok("POST", "/leases/l/renew")
    await ok("DELETE", "/state/a/b")
    await ok("DELETE", "/leases/l")


async def test_a_conflict_is_shown_and_lines_of_a_stream_are_described(node: Life) -> None:
    ok = node.ok
    await node.join()
    body = {"agent_epoch": node.agent_epoch}
    reader, writer = await node.api.open("POST", "/agents/a/stream", body)
    assert (await read_head(reader))[0] == 200
    read = (await ok("PUT", "/state/k", {"value": 1}))["revision"]
    task = await node.submit(task_data={"n": 1})
    attempt = await node.assign(task)
    lines = b""
    while b'"assign"' not in lines:
        size = int(await reader.readline(), 16)
        lines += (await reader.readexactly(size + 2))[:-2]
    writer.close()
    assert list(contract.faults("POST", "/api/v1/agents/a/stream", 200, "application/x-ndjson", lines)) == []

    await ok("PUT", "/state/k", {"value": 2})
    ended = await ok("POST", f"/tasks/{task}/complete", {**attempt, "result": 1, "read_revisions": {"k": read}})
    conflict = await ok("GET", f"/conflicts/{ended['conflict']}")
    assert (conflict["kind"], conflict["subject"]) == ("state", "state/k")
    assert (await ok("GET", "/conflicts?count=true"))["items"] == [conflict]


async def test_the_cluster_and_its_documents(node: Life) -> None:
    ok = node.ok
    graph = {"graph": {"tasks": [{"name": "a", "task_type": "t"}]}}
    documents: dict[str, Any] = {
        "/tenants/t": {"weight": 2},
        "/pauses/p": {"task_type": "t", "reason": "upgrade"},
        "/templates/t": graph,
        "/schedules/s": {"every_ms": 60_000, "task": {"task_type": "t"}},
    }
    for path, body in documents.items():
        await ok("PUT", path, body)
        await ok("GET", path)
        await ok("GET", path.rpartition("/")[0] + "?count=true")
        await ok("DELETE", path)
    await ok("GET", "/settings")
    await ok("PUT", "/settings", {"retention": {"tasks_max": 5_000}, "conflicts": {"keys": {"doc:*": "priority"}}})
    await ok("GET", "/settings")
    for path in (
        "/cluster/status",
        "/cluster/nodes",
        "/coordination/stats",
        "/cluster/raft-log",
        "/cluster/views",
        "/healthz",
        "/openapi.json",
    ):
        await ok("GET", path)
    for method, path in (("POST", "/cluster/snapshot"), ("POST", "/cluster/verify")):
        await ok(method, path)
    await ok("GET", "/cluster/status")
    token = await ok("POST", "/tokens", {"scopes": ["read"], "note": "n"})
    for path in ("/tokens", f"/tokens/{token['id']}", "/audit"):
        await ok("GET", path)
    await ok("DELETE", f"/tokens/{token['id']}")
    for method in ("POST", "GET", "DELETE"):
        await ok(method, "/cluster/nodes/node-1/drain")

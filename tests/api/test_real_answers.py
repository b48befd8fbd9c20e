"""Tests that the responses of a real node match /openapi.json, for tasks in every stage of their life.

Most tests in this folder use a fake node with invented rows. Here Rust renders the rows, the test acts as the scheduler, and
`fake.Api` validates each response.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from . import contract
from .fake import read_head
from .real_node import Life, real_node


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Life]:
    async with real_node(tmp_path) as life:
        yield life


async def test_task_lifecycle_responses_match_the_schema(node: Life) -> None:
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
    await ok("POST", "/tasks/wait-any", {"ids": [task, "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"]})
    for path in ("/budgets", "/budgets/b", "/quotas", "/quotas/q", "/agents?count=true", "/tasks/distributed?count=true"):
        await ok("GET", path)
    for path in ("/budgets/b", "/quotas/q"):
        await ok("DELETE", path)


async def test_graph_failure_and_operator_responses_match_the_schema(node: Life) -> None:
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
    assert (await ok("GET", "/tasks/failures?error_code=broken"))["items"][0]["example"]["id"] == alone
    await ok("GET", "/tasks/distributed?limit=1")
    await ok("POST", "/tasks/bulk", {"action": "retry", "filter": {"error_code": "broken"}, "dry_run": True, "count": True})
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


async def test_key_lease_lock_and_transaction_responses_match_the_schema(node: Life) -> None:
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


async def test_conflicts_and_agent_stream_lines_match_the_schema(node: Life) -> None:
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


async def test_cluster_and_document_responses_match_the_schema(node: Life) -> None:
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

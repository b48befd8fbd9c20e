"""Shares of tenants and the limit on inherited labels, as clients see them on three nodes."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import pytest

from taskquorum import Agent, Client, Task
from taskquorum.errors import ProblemError
from tests.support.cluster import Cluster
from tests.support.waiting import until

LABELS = {f"{number:03}" + "k" * 248: "v" * 255 for number in range(64)}
"""Labels that add up to 32 KiB, which is close to the maximum for a task."""
ADDITIONS: dict[str, tuple[str, str, dict[str, Any]]] = {
    "schedules": ("PUT", "/schedules/{}", {"cron": "@yearly", "task": {"task_type": "x"}}),
    "templates": ("PUT", "/templates/{}", {"graph": {"tasks": [{"task_type": "x"}]}}),
    "quotas": ("PUT", "/quotas/{}", {"concurrency": 1}),
    "budgets": ("PUT", "/budgets/{}", {"limits": {"tokens": 1}}),
    "locks": ("POST", "/locks/{}/acquire", {"owner": "me", "ttl_ms": 600_000}),
    "signals": ("POST", "/signals/{}", {}),
}


@pytest.mark.slow
def test_a_full_share_blocks_only_its_own_tenant_even_after_a_leader_change(cluster: Cluster) -> None:
    def add(share: str, tenant: str, name: str) -> tuple[int, str]:
        method, path, body = ADDITIONS[share]
        response = cluster.leader().call(method, f"{path.format(name)}?tenant={tenant}", body)
        if response.status < 300:
            return 200, ""
        assert f"shares.{share}" in response.body["detail"], response.raw
        return response.status, response.body["code"]

    with Client(cluster.servers) as operator:
        operator.put_document("settings", "", {"shares": dict.fromkeys(ADDITIONS, 1)})
        assert {add(share, "a", "first") for share in ADDITIONS} == {(200, "")}
        leader = cluster.leader()
        leader.kill()
        cluster.restart(leader)
        cluster.wait_ready()
        for share in ADDITIONS:
            assert add(share, "a", "second") == (429, "tenant_limit")
            assert add(share, "a", "first") == add(share, "b", "first") == (200, "")
        operator.put_document("tenants", "a", {"shares": {"schedules": 2}})
        assert operator.document("tenants", "a")["shares"] == {"schedules": 2}
        assert add("schedules", "a", "second") == (200, "")
        operator.put_document("settings", "", {})


def test_the_error_for_too_many_agents_names_the_agent_limit(shared: Cluster) -> None:
    node = shared.leader()
    node.call("PUT", "/settings", {"limits": {"agents": 1}})
    responses = [node.call("POST", "/agents", {"id": name, "task_types": ["none"]}) for name in ("one", "two")]
    node.call("PUT", "/settings", {})
    assert (responses[1].status, responses[1].body["code"]) == (429, "limit_exceeded")
    assert "limits.agents" in responses[1].body["detail"]


def test_a_schedule_with_large_task_data_fires(shared: Cluster) -> None:
    with Client(shared.servers) as client:
        client.put_document("schedules", "long", {"every_ms": 100, "task": {"task_type": "long", "task_data": "x" * 5_000}})
        task_id = until(lambda: client.document("schedules", "long")["last_task_id"], "the schedule fires")
        client.delete_document("schedules", "long")
        assert shared.leader().call("GET", f"/tasks/distributed/{task_id}").body["task_data"] == "x" * 5_000


def test_children_that_would_inherit_too_many_labels_are_refused(
    shared: Cluster, serving: Callable[[Agent], AbstractContextManager[None]]
) -> None:
    def fan_out(ctx: Any, count: int) -> Any:
        try:
            ctx.expand([Task("leaf")] * count)
        except ProblemError as problem:
            return [problem.status, problem.code, "labels" in problem.detail]
        pytest.fail("the children were accepted")

    agent = Agent(shared.servers, id="expanding")
    agent.add("fan_out", fan_out)
    with serving(agent), Client(shared.servers) as client:
        assert client.result(client.wait(client.submit(Task("fan_out", 300, labels=LABELS)).id, timeout_s=60).id) == [
            413,
            "payload_too_large",
            True,
        ]

"""Tests that read requests reveal neither other tenants' agents nor data that is reserved for administrators."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.by_hand import HandAgent, bearer
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

ADMIN = "0123456789abcdef" * 4
SUBMIT = "/tasks/distributed"


def token(node: Node, tenant: str, *scopes: str, **more: str) -> str:
    return str(node.call("POST", "/tokens", {"scopes": scopes, "tenant": tenant, **more}).body["token"])


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    """Tenant `a` has an agent for `payroll`, and one agent for `shared_work` serves all tenants."""
    cluster = Cluster(1)
    [node] = cluster.nodes.values()
    node.environment, node.token = {"TASKQUORUM_ADMIN_TOKEN": ADMIN, "TASKQUORUM_SMALL": "1"}, ADMIN
    with cluster:
        HandAgent(node, "of-a", ["payroll"], 7, token(node, "a", "work"), labels={"customer": "acme"})
        HandAgent(node, "shared", ["shared_work"], 2)
        yield node


def test_forecasts_count_only_own_and_shared_agents(node: Node) -> None:
    a, b = (bearer(token(node, tenant, "submit")) for tenant in "ab")

    def planned(task_type: str, headers: dict[str, Any]) -> Any:
        return node.call("POST", f"{SUBMIT}?dry_run=true", {"task_type": task_type}, **headers).body

    assert [planned("payroll", headers)["slots"] for headers in (a, b)] == [7, 0]
    assert [planned("shared_work", headers)["slots"] for headers in (a, b)] == [2, 2]
    assert "did you mean 'payroll'" in planned("payrol", a)["warnings"][0]["detail"]
    assert planned("payrol", b)["warnings"][0]["detail"].endswith("use one of shared_work")
    assert node.call("POST", f"{SUBMIT}?strict=true", {"task_type": "payroll"}, **b).body["code"] == "no_agent"
    graph = node.call("POST", SUBMIT, {"tasks": [{"task_type": "payroll"}]}, **b).body
    assert [warning["code"] for warning in graph["warnings"]] == ["no_agent"]


def test_explain_counts_only_own_and_shared_agents(node: Node) -> None:
    b = bearer(token(node, "b", "submit"))
    task = {"task_type": "payroll", "requirements": {"labels": {"customer": "acme"}}}
    path = f"/tasks/{node.call('POST', SUBMIT, task, **b).body['id']}/explain"
    until(lambda: node.call("GET", path).body.get("queue"), "the policy knows the task")
    seen = node.call("GET", f"{path}?agents=1", **b).body
    assert (seen["agents"]["known"], [one["constraint"] for one in seen["agents"]["blocked"]]) == (1, ["task_type"])
    assert [one["agent_id"] for one in seen["candidates"]] == ["shared"]
    assert node.call("GET", path).body["agents"]["known"] == 2


def test_the_raft_log_shows_no_audit_records_or_tokens(node: Node) -> None:
    reader = bearer(token(node, "*", "read", "log"))
    token_id = token(node, "*", "admin", note="for the night shift").split("_")[1]
    assert b"night shift" in node.call("GET", "/audit").raw
    log = node.call("GET", "/cluster/raft-log?limit=256", **reader).raw
    assert b'"audit"' in log and b'"put_document"' in log
    assert b"night shift" not in log and token_id.encode() not in log
    assert token_id.encode() not in node.call("GET", "/cluster/status", **reader).raw

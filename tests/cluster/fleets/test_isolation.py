"""Tests that a task whose agent was lost twice next runs alone on an agent, and is parked if that agent is lost too."""

import pytest

from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def start_on_new_agent(node: Node, task: str, number: int) -> tuple[dict, dict]:
    """Registers a new agent and starts the task on it. Returns the bodies of the agent's registration and poll requests."""
    agent = {"id": f"agent-{number}", "task_types": ["poison"], "resources": {"slots": 4}}
    poll = {"agent_epoch": node.call("POST", "/agents", agent).body["agent_epoch"], "wait_ms": 1000}
    [held] = until(lambda: node.call("POST", f"/agents/{agent['id']}/poll", poll).body["assignments"], "assigned")
    assert node.call("POST", f"/tasks/{task}/start", {"agent_id": agent["id"], "epoch": held["epoch"]}).status == 200
    return agent, poll


def lose(node: Node, agent: dict) -> None:
    node.call("POST", "/agents", agent)  # Registering again makes the cluster treat the agent's running attempts as lost.
    node.call("DELETE", f"/agents/{agent['id']}")


def test_a_task_that_was_lost_twice_runs_alone_even_on_a_new_agent() -> None:
    """Each attempt uses a new agent id, because by default a restarted agent process gets a new id."""
    with Cluster(1) as cluster:
        node = cluster.leader()
        task = node.call("POST", "/tasks/distributed", {"task_type": "poison"}).body["id"]
        for number in range(3):
            agent, poll = start_on_new_agent(node, task, number)
            if number == 2:
                beside = node.call("POST", "/tasks/distributed", {"task_type": "poison"}).body["id"]
                offered = node.call("POST", f"/agents/{agent['id']}/poll", poll).body["assignments"]
                assert beside not in [one["task_id"] for one in offered]
                assert node.call("GET", f"/tasks/distributed/{beside}").body["status"] == "ready"
            lose(node, agent)
        assert node.call("GET", f"/tasks/distributed/{task}").body["status"] == "parked"


def test_new_data_for_a_parked_task_counts_against_its_tenants_bytes() -> None:
    with Cluster(1) as cluster:
        node = cluster.leader()
        assert node.call("PUT", "/tenants/default", {"max_bytes": 100}).status == 201
        task = node.call("POST", "/tasks/distributed", {"task_type": "poison", "task_data": "x" * 60}).body["id"]
        for number in range(3):
            agent, _ = start_on_new_agent(node, task, number)
            lose(node, agent)
        refused = node.call("POST", f"/tasks/{task}/retry", {"task_data": "x" * 200})
        assert (refused.status, refused.body.get("code")) == (429, "tenant_limit")
        assert node.call("POST", f"/tasks/{task}/retry", {"task_data": "x" * 90}).body["status"] == "ready"

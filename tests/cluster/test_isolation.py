"""A task that was lost twice runs alone next, and is parked if it is lost again."""

import pytest

from testkit.cluster import Cluster, Node, until

pytestmark = pytest.mark.cluster


def start_on_new_agent(node: Node, task: str, number: int) -> tuple[dict, dict]:
    """The agent's registration, and the body of its polls."""
    agent = {"id": f"agent-{number}", "task_types": ["poison"], "resources": {"slots": 4}}
    poll = {"agent_epoch": node.call("POST", "/agents", agent).body["agent_epoch"], "wait_ms": 1000}
    [held] = until(lambda: node.call("POST", f"/agents/{agent['id']}/poll", poll).body["assignments"], "assigned")
    assert node.call("POST", f"/tasks/{task}/start", {"agent_id": agent["id"], "epoch": held["epoch"]}).status == 200
    return agent, poll


def lose(node: Node, agent: dict) -> None:
    node.call("POST", "/agents", agent)  # Starting over loses what it ran.
    node.call("DELETE", f"/agents/{agent['id']}")


def test_an_agent_that_is_new_to_the_cluster_gets_it_and_nothing_beside_it() -> None:
    """A process that is started again has a new id by default."""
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

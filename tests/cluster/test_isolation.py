"""A task that was lost twice runs alone next."""

import pytest

from testkit.cluster import Cluster, until

pytestmark = pytest.mark.cluster


def test_an_agent_that_is_new_to_the_cluster_gets_it_and_nothing_beside_it() -> None:
    """A process that is started again has a new id by default."""
    with Cluster(1) as cluster:
        node = cluster.leader()
        task = node.call("POST", "/tasks/distributed", {"task_type": "poison"}).body["id"]
        for number in range(3):
            agent = {"id": f"agent-{number}", "task_types": ["poison"], "resources": {"slots": 4}}
            poll = {"agent_epoch": node.call("POST", "/agents", agent).body["agent_epoch"], "wait_ms": 1000}
            path = f"/agents/{agent['id']}"
            [held] = until(lambda path=path, poll=poll: node.call("POST", f"{path}/poll", poll).body["assignments"], "assigned")
            assert node.call("POST", f"/tasks/{task}/start", {"agent_id": agent["id"], "epoch": held["epoch"]}).status == 200
            if number == 2:
                beside = node.call("POST", "/tasks/distributed", {"task_type": "poison"}).body["id"]
                offered = node.call("POST", f"{path}/poll", poll).body["assignments"]
                assert beside not in [one["task_id"] for one in offered]
                assert node.call("GET", f"/tasks/distributed/{beside}").body["status"] == "ready"
            node.call("POST", "/agents", agent)  # Starting over loses what it ran.
            node.call("DELETE", path)
        assert node.call("GET", f"/tasks/distributed/{task}").body["status"] == "parked"

"""The statistics and the cluster status become true without any further write."""

import pytest

from tests.support.stream_agent import StreamAgent
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def test_slots_are_counted_after_a_burst_of_writes_and_a_dead_leader_loses_its_role(cluster):
    leader, follower = cluster.leader(), cluster.follower()
    for number in range(3):
        StreamAgent([leader], f"agent-{number}", "work", slots=2).register()
    until(lambda: follower.call("GET", "/coordination/stats").body["utilisation"]["slots_total"] == 6, "the slots are counted", 5)
    leader.kill()
    status = cluster.leader().call("GET", "/cluster/status").body
    assert [node["node_id"] for node in status["nodes"] if node["node_role"] == "leader"] == [status["leader"]]

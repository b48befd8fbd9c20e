"""A restarted node becomes ready only when every running voter has connected to it."""

import pytest

from tests.support.waiting import until

pytestmark = pytest.mark.cluster


def followers(nodes):
    leader = nodes.leader()
    return [node for node in nodes.alive if node is not leader]


@pytest.mark.slow
def test_a_restarted_node_waits_for_a_voter_that_has_its_old_address(nodes, links):
    restarted, outdated = followers(nodes)
    restarted.kill()
    links.misdirected.add((outdated.name, restarted.name))
    restarted.start()

    def waits():
        answer = restarted.try_call("GET", "/readyz")
        assert answer is None or answer.status == 503
        return answer is not None and f"a connection from {outdated.name}" in answer.body["detail"]

    until(waits, "the node says whom it waits for")
    assert restarted.call("POST", "/tasks/distributed", {"task_type": "report"}).status == 202
    links.misdirected.clear()
    nodes.wait_ready(restarted, timeout_s=15)


@pytest.mark.slow
def test_a_restarted_node_does_not_wait_for_a_voter_that_is_down(nodes):
    restarted, dead = followers(nodes)
    dead.kill()
    restarted.kill()
    restarted.start()
    nodes.wait_ready(restarted, timeout_s=15)

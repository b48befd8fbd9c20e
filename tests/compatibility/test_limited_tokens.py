"""Tests that during a rolling upgrade an earlier node rejects a token whose task type limit it cannot enforce."""

import pytest

from tests.compatibility.versions import CURRENT, cluster_of, node_environment_of

pytestmark = [pytest.mark.cluster, pytest.mark.compatibility, pytest.mark.older_nodes]

ADMIN = "0123456789abcdef" * 4


def test_an_earlier_node_refuses_a_token_that_is_limited_to_task_types() -> None:
    cluster = cluster_of(CURRENT, 2)
    new, old = cluster.nodes.values()
    old.environment |= node_environment_of("b6dcb7e")
    for node in (new, old):
        node.environment["TASKQUORUM_ADMIN_TOKEN"] = node.token = ADMIN
    request = {"scopes": ["work"], "task_types": ["paint"]}
    with cluster:
        assert old.call("POST", "/tokens", request).status == 422
        limited, plain = (f"Bearer {new.call('POST', '/tokens', body).body['token']}" for body in (request, {"scopes": ["work"]}))
        assert old.call("POST", "/agents", {"task_types": ["other"]}, Authorization=limited).status == 403
        assert new.call("POST", "/agents", {"task_types": ["paint"]}, Authorization=limited).status == 201
        # An unlimited token works through either node. An agent that the earlier node registered belongs to no token.
        other = f"Bearer {new.call('POST', '/tokens', {'scopes': ['work']}).body['token']}"
        for first, second, status_for_other in ((old, new, 200), (new, old, 404)):
            drain = f"/agents/{first.call('POST', '/agents', {}, Authorization=plain).body['agent_id']}/drain"
            assert second.call("POST", drain, Authorization=plain).status == 200
            assert new.call("POST", drain, Authorization=other).status == status_for_other

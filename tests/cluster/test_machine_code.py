"""A node tells whether its kernels are still interpreted."""

import pytest

from testkit.cluster import Cluster, until

pytestmark = pytest.mark.cluster


def test_only_a_node_that_is_not_small_loads_it_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(1) as small:
        monkeypatch.delenv("TASKQUORUM_SMALL")
        with Cluster(1) as usual:
            until(usual.leader().has_machine_code, "the kernels are loaded", 60)
        assert b"\ntaskquorum_policy_machine_code 0" in small.leader().call("GET", "/metrics").raw

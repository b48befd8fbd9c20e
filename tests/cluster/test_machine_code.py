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


def test_interpreted_kernels_answer_questions_about_agents_and_tasks() -> None:
    with Cluster(1) as small:
        node = small.leader()
        node.call("POST", "/agents", {"id": "a", "task_types": ["t"], "resources": {"slots": 1}})
        tasks = [node.call("POST", "/tasks/distributed", {"task_type": kind}).body["id"] for kind in ("t", "t", "other")]
        until(lambda: node.call("GET", f"/tasks/distributed/{tasks[0]}").body["attempts"], "the first task is assigned")
        paths = [*(f"/tasks/{task}/explain" for task in tasks), "/agents/a", "/coordination/stats"]
        assert [node.call("GET", path).status for path in paths] == [200] * 5 and not node.has_machine_code()

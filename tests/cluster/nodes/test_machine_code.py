"""Tests that a node reports whether its kernels are compiled or interpreted, and that it works with interpreted kernels."""

import psutil
import pytest

from tests.support.cluster import Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("small", ["0", "1"])
@pytest.mark.slow
def test_every_node_has_compiled_kernels_without_loading_llvm(small: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TASKQUORUM_SMALL", small)
    with Cluster(3) as cluster:
        leader = cluster.leader()
        leader.call("POST", "/agents", {"id": "a", "task_types": ["t"], "resources": {"slots": 1}})
        task = leader.call("POST", "/tasks/distributed", {"task_type": "t"}).body["id"]
        until(lambda: leader.call("GET", f"/tasks/distributed/{task}").body["attempts"], "the task is assigned")
        for node in cluster.alive:
            until(node.has_machine_code, "the kernels are loaded", 60)
            process = psutil.Process(node.pid)
            assert not [mapped.path for mapped in process.memory_maps() if "llvmlite" in mapped.path or "numba" in mapped.path]
            assert not process.children()


def test_explain_and_statistics_work_with_interpreted_kernels(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NUMBA_DISABLE_JIT", "1")
    with Cluster(1) as cluster:
        node = cluster.leader()
        node.call("POST", "/agents", {"id": "a", "task_types": ["t"], "resources": {"slots": 1}})
        tasks = [node.call("POST", "/tasks/distributed", {"task_type": kind}).body["id"] for kind in ("t", "t", "other")]
        until(lambda: node.call("GET", f"/tasks/distributed/{tasks[0]}").body["attempts"], "the first task is assigned")
        paths = [*(f"/tasks/{task}/explain" for task in tasks), "/agents/a", "/coordination/stats"]
        assert [node.call("GET", path).status for path in paths] == [200] * 5 and not node.has_machine_code()

"""Tests snapshot transfers between real nodes: rate limiting, progress reports, and resuming after either side is killed."""

import os
import shutil
import signal
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node
from tests.support.filling import fill
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

STATE_MIB = 6.0
SETTINGS = """
snapshot_rate_mib = 2
[node]
keep_entries = 10
keep_bytes = 1048576
"""


@pytest.fixture
def slow() -> Iterator[Cluster]:
    """Three nodes that keep only a short log and send snapshots slowly."""
    cluster = Cluster(3, timers=QUICK_ELECTIONS)
    cluster.configure(SETTINGS)
    with cluster:
        yield cluster


def shown(node: Node, name: str = "snapshot") -> dict[str, Any]:
    answer = node.try_call("GET", "/cluster/nodes")
    found = answer.body.get(name) if answer is not None and answer.status == 200 else None
    return found if isinstance(found, dict) else {}


def counter(node: Node, name: str) -> int:
    return int(node.call("GET", "/coordination/stats").body["node"]["counters"][name])


def leave_behind(cluster: Cluster) -> tuple[Node, Node, list[str]]:
    """Kills a follower and writes until it needs a snapshot. Returns the leader, the follower and the ids of the new tasks."""
    behind = cluster.follower()
    behind.kill()
    ids = fill(cluster, STATE_MIB, item_bytes=4096)
    leader = cluster.leader()  # The writes can cause an election, because the quorum now depends on both remaining nodes.
    assert leader.call("POST", "/cluster/snapshot", {}, timeout_s=60).status == 200
    until(lambda: leader.call("GET", "/cluster/status").body["base_index"] > 5, "the log is truncated")
    return leader, behind, ids


def assert_caught_up(cluster: Cluster, node: Node, ids: list[str]) -> None:
    cluster.wait_ready(node)
    for task in (ids[0], ids[len(ids) // 2], ids[-1]):
        answer = node.call("GET", f"/tasks/distributed/{task}", timeout_s=20)
        assert answer.status == 200, answer.raw
    agrees = lambda: node.call("GET", "/cluster/status").body["state_hash"]["agrees"]  # noqa: E731
    until(agrees, "the node's state hash matches the others")


@pytest.mark.slow
def test_a_killed_receiver_resumes_the_transfer(slow: Cluster) -> None:
    leader, behind, ids = leave_behind(slow)
    behind.start()
    under_way = until(lambda: (s := shown(leader)).get("bytes_sent", 0) > 2 << 20 and s, "the transfer is under way")
    assert (under_way["to"], under_way["phase"]) == (behind.name, "sending")
    assert under_way["bytes_total"] > 3 << 20 and 0 < under_way["rate"] < 4 << 20
    assert shown(behind, "snapshot_in")["index"] == under_way["index"]
    behind.kill()
    behind.start()
    assert_caught_up(slow, behind, ids)
    assert counter(leader, "snapshots_resumed") == 1
    sent = counter(leader, "snapshot_bytes_sent")
    assert sent < under_way["bytes_total"] + (3 << 20), "most of the snapshot must be sent only once"
    assert counter(leader, "checkpoints_held") <= 2
    until(lambda: counter(leader, "snapshots_sent"), "the leader has received the confirmation")
    assert shown(leader) == {}
    # Later writes reach the follower through the log, without another snapshot.
    task = leader.call("POST", "/tasks/distributed", {"task_type": "after"}).body["id"]
    assert behind.call("GET", f"/tasks/distributed/{task}").status == 200
    assert counter(leader, "snapshots_sent") == 1


@pytest.mark.slow
def test_a_receiver_that_is_killed_while_it_installs_finishes(slow: Cluster) -> None:
    leader, behind, ids = leave_behind(slow)
    behind.start()
    # The installation is brief, so on a slow machine the polling can miss it.
    until(lambda: shown(leader).get("phase") == "installing" or counter(leader, "snapshots_sent"), "everything was sent")
    behind.kill()
    behind.start()
    assert_caught_up(slow, behind, ids)
    total = counter(leader, "snapshot_bytes_sent")
    assert total < 12 << 20, f"{total} bytes: everything was sent twice"


@pytest.mark.slow
def test_a_frozen_receiver_does_not_block_writes(slow: Cluster) -> None:
    leader, behind, ids = leave_behind(slow)
    behind.start()
    until(lambda: shown(leader).get("bytes_sent", 0) > 1 << 20, "the transfer is under way")
    assert behind.process is not None
    behind.process.send_signal(signal.SIGSTOP)
    try:
        for _ in range(50):
            answer = leader.call("POST", "/tasks/distributed", {"task_type": "meanwhile"})
            assert answer.status == 202, answer.raw
        assert slow.leader() is leader
    finally:
        behind.process.send_signal(signal.SIGCONT)
    assert_caught_up(slow, behind, ids)


def test_a_follower_catches_up_after_the_sender_is_killed(slow: Cluster) -> None:
    leader, behind, ids = leave_behind(slow)
    behind.start()
    until(lambda: shown(leader).get("bytes_sent", 0) > 1 << 20, "the transfer is under way")
    leader.kill()
    slow.restart(leader)
    assert_caught_up(slow, behind, ids)


@pytest.mark.parametrize("is_disk_low", [False, True])
@pytest.mark.slow
def test_the_log_is_kept_for_a_follower_unless_disk_space_is_low(is_disk_low: bool) -> None:
    cluster = Cluster(3)
    cluster.configure(f"{SETTINGS}[alerts]\ndisk_free = {int(is_disk_low)}\n")
    with cluster:
        disk = shutil.disk_usage(cluster.directory)
        if not is_disk_low and disk.free < 0.08 * disk.total:
            pytest.skip("the log is never kept on a disk that is this full")
        leader, behind, ids = leave_behind(cluster)
        behind.start()
        until(lambda: shown(leader), "the transfer has begun")
        os.kill(behind.pid, signal.SIGSTOP)
        try:
            snapshot_index = leader.call("GET", "/cluster/status").body["commit_index"]
            for _ in range(16):
                assert leader.call("PUT", "/state/traffic", {"value": "x" * 400_000}).status < 300
            assert leader.call("POST", "/cluster/snapshot", {}, timeout_s=60).status == 200
            if is_disk_low:
                until(lambda: b'"log_released"' in leader.call("GET", "/cluster/status").raw, "the alert fires")
            assert (leader.call("GET", "/cluster/status").body["base_index"] > snapshot_index) == is_disk_low
        finally:
            os.kill(behind.pid, signal.SIGCONT)
        assert_caught_up(cluster, behind, ids)

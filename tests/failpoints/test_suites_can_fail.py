"""The fault suites can fail: `power` reports the writes that are lost by a build that responds before its sync."""

import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.fault_suites.failpoints import FailpointCluster
from tests.fault_suites.lossy import LossyDisk, binary
from tests.fault_suites.suite import Skip, Violation
from tests.fault_suites.suites import power
from tests.fault_suites.verify import status_of
from tests.support.cluster import disk_directory
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

ALL_LOSE_POWER = power.SHAPES.index(("all", "clear"))
# The state is not flushed during the test, so only the log holds the writes.
NO_FLUSH = {"flush_dirty_ms": 600_000}

Disks = dict[str, LossyDisk]


@pytest.fixture
def on_lossy_disks(failpoint_build: Path) -> Iterator[tuple[FailpointCluster, Disks]]:
    try:
        binary()
    except Skip as skip:
        pytest.skip(str(skip))
    with ExitStack() as stack:
        directory = disk_directory("taskquorum-power-test-")
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        disks = {name: stack.enter_context(LossyDisk(directory / f"disk-{name}")) for name in power.NODES}
        data = {name: disk.root / "data" for name, disk in disks.items()}
        yield stack.enter_context(FailpointCluster(directory / "cluster", settings=NO_FLUSH, data=data)), disks


def common_last_index(cluster: FailpointCluster) -> object:
    """Returns the index at which every log ends and that every node has applied, or None if they differ."""
    views = [status_of(node) or {} for node in cluster.nodes.values()]
    indexes = {view.get(name) for view in views for name in ("last_index", "applied_index")}
    return indexes.pop() if len(indexes) == 1 else None


def stop_syncing(cluster: FailpointCluster) -> bool:
    """Makes every node skip its syncs. Returns False if an entry arrived meanwhile, which only some nodes may have synced.

    All nodes must lose the same entries. Otherwise one of them can keep a committed entry that the new leader has lost. Raft
    never replaces a committed entry, so that node would stay behind or fenced for good. The suite would then report the node
    instead of the lost writes.
    """
    for node in cluster.nodes.values():
        cluster.clear(node)
    assert cluster.leader().call("PUT", "/state/synced", {"value": 1}).status in (200, 201)
    before = until(lambda: common_last_index(cluster), "all nodes have the same log")
    for node in cluster.nodes.values():
        # The witness file would reveal that the log has become shorter.
        cluster.set(node, "store::witness::skip_save", "return(skip)")
        cluster.set(node, "store::log::skip_sync", "return(skip)")
    return common_last_index(cluster) == before


def test_the_power_suite_detects_a_response_before_the_sync(on_lossy_disks: tuple[FailpointCluster, Disks]) -> None:
    """Every node acknowledges writes without a sync, and all lose power. The suite reports the missing writes."""
    cluster, disks = on_lossy_disks
    until(lambda: stop_syncing(cluster), "all nodes stop syncing at the same entry")
    for node in cluster.nodes.values():
        del node.environment["TASKQUORUM_FAILPOINTS"]  # After the power loss, the nodes run without failpoints.
    with pytest.raises(Violation, match=r"^of \d+ acknowledged writes: node-1: \d+ lost.*node-2: \d+ lost.*node-3: \d+ lost"):
        power.run_one(cluster, disks, ALL_LOSE_POWER)

"""Stalls or slows down disks while agents work, and checks the work and the health that the nodes report.

With one sick node, every agent must complete tasks again within 3 s and keep its lease. The sick node must fail `/readyz`, the
others must list it as `lagging`, and it must become ready again afterwards. If its log is affected, the alert `slow_disk` must
name it. With equally slow disks on all nodes, every write must succeed under one leader, and every node must stay ready.

Each run has its own cluster, because an alert of an earlier run would still be active.
"""

import random
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from taskquorum import Client
from tests.fault_suites.cluster import PORTS, SuiteCluster
from tests.fault_suites.lossy import LossyDisk
from tests.fault_suites.suite import Counts, Violation
from tests.fault_suites.suites.power import NODES
from tests.fault_suites.verify import converged, status_of
from tests.fault_suites.work import Work, servers_from
from tests.support.cluster import Cluster, Node
from tests.support.waiting import until

Disks = Mapping[str, LossyDisk]

# Time limit for every agent to complete a task again (docs/operations/administration.md).
GAP_S = 3.0
# Interval between two checks of the nodes' health.
CHECK_S = 0.2
# The delay is removed this long before a fault ends, so that the sync after a stalled one does not start a second stall.
CLEAR_EARLY_S = 0.5
# These ports leave room for a cluster that the suite shares between its other runs.
OWN_PORTS = PORTS + 20

# The state has no WAL, so a stalled flush stops the state only when the write buffers are full. The smallest buffers and a few
# megabytes of values get it there quickly.
SMALL_STATE_BUFFERS = {"state_write_buffers_bytes": 1 << 20}
FILLER_VALUES = 128
FILLER_BYTES = 32 << 10

EVEN_SYNC_MS = 350
EVEN_WRITES = 40
EVEN_PAUSE_S_MAX = 0.7
# Timeout of one write.
EVEN_WRITE_S = 15.0
# The short tasks keep every disk busy, so they end after this time. The remaining writes then also meet idle disks.
EVEN_STREAM_S = 7.0
# With slow disks everywhere, a task waits for several syncs in a row, so only a longer gap shows that work has stopped.
EVEN_GAP_S = 6.0


@dataclass(frozen=True)
class Sickness:
    """A fault of one node's disk.

    Attributes:
        sync_ms: The possible durations of a sync, of which a run chooses one.
        is_state_only: Whether only the files of the state are affected, so that the log stays fast.
    """

    is_leader: bool
    duration_s: float
    sync_ms: tuple[int, ...]
    is_state_only: bool = False


SICKNESSES = {
    "leader stalls": Sickness(is_leader=True, duration_s=20, sync_ms=(20_000,)),
    "follower stalls": Sickness(is_leader=False, duration_s=20, sync_ms=(20_000,)),
    "leader is slow": Sickness(is_leader=True, duration_s=10, sync_ms=(1_000, 1_500, 2_000)),
    "follower is slow": Sickness(is_leader=False, duration_s=10, sync_ms=(1_000, 1_500, 2_000)),
    "leader's state stalls": Sickness(is_leader=True, duration_s=10, sync_ms=(10_000,), is_state_only=True),
    "follower's state stalls": Sickness(is_leader=False, duration_s=10, sync_ms=(10_000,), is_state_only=True),
}
ALL_SLOW = "all are slow"
SHAPES = (*SICKNESSES, ALL_SLOW)


def run_shape(shape: str, seed: int, workdir: Path) -> Counts:
    """Runs one of `SHAPES` on a new cluster, and returns the counts."""
    choice = random.Random(seed)
    sickness = SICKNESSES.get(shape)
    settings = SMALL_STATE_BUFFERS if sickness is not None and sickness.is_state_only else {}
    with lossy_cluster(workdir, settings) as (cluster, disks):
        if sickness is None:
            counts = _slow_down_all(cluster, disks, choice, workdir)
        else:
            counts = _sicken_one(cluster, disks, sickness, choice, workdir)
        until(lambda: converged(cluster.nodes.values()), "all nodes have applied the same entries")
    return counts | {"shape": shape}


@contextmanager
def lossy_cluster(directory: Path, settings: Mapping[str, int] | None = None) -> Iterator[tuple[SuiteCluster, Disks]]:
    """Runs three nodes on lossy disks. A disk may still be stalled when the context exits."""
    disks = {name: LossyDisk(directory / f"disk-{name}") for name in NODES}
    data = {name: disk.root / "data" for name, disk in disks.items()}
    cluster = SuiteCluster(directory / "cluster", len(NODES), None, data, settings, OWN_PORTS)
    with ExitStack() as stack:
        # A node that waits for a sync cannot exit until its disk is gone, so it is killed before that and awaited afterwards.
        stack.callback(cluster.stop)
        for disk in disks.values():
            stack.enter_context(disk)
        stack.callback(_send_kill, cluster)
        cluster.start()
        yield cluster, disks


def _send_kill(cluster: Cluster) -> None:
    for node in cluster.alive:
        assert node.process is not None
        node.is_stopped = True
        node.process.kill()


def _get(node: Node, path: str, field: str) -> list[dict[str, Any]]:
    """Returns a list from the node's response, which is empty if the request fails."""
    answer = node.try_call("GET", path)
    return answer.body[field] if answer is not None and answer.status == 200 else []


def refuses_readiness(node: Node) -> bool:
    """Whether `/readyz` responds with an error. A node that does not respond at all does not count."""
    answer = node.try_call("GET", "/readyz")
    return answer is not None and answer.status == 503


def lists_as_lagging(observer: Node, sick: Node) -> bool:
    listed = _get(observer, "/cluster/nodes", "nodes")
    return any(item["node_id"] == sick.name and item["status"] == "lagging" for item in listed)


def _alerts_slow_disk(observer: Node, sick: Node) -> bool:
    alerts = _get(observer, "/cluster/status", "alerts")
    return any(alert["name"] == "slow_disk" and sick.name in alert["summary"] for alert in alerts)


def _signs(cluster: Cluster, sick: Node, sickness: Sickness) -> dict[str, bool]:
    """Returns each sign that an operator must get about the sick node, and whether it shows now."""
    others = [node for node in cluster.nodes.values() if node is not sick]
    signs = {f"{sick.name} fails /readyz": refuses_readiness(sick)}
    for other in others:
        signs[f"{other.name} lists {sick.name} as lagging"] = lists_as_lagging(other, sick)
        if not sickness.is_state_only:
            signs[f"{other.name} has the alert slow_disk for {sick.name}"] = _alerts_slow_disk(other, sick)
    return signs


def _fill_state(servers: str, choice: random.Random) -> None:
    with Client(servers) as client:
        for number in range(FILLER_VALUES):
            client.kv_put(f"filler/{number}", choice.randbytes(FILLER_BYTES // 2).hex())


def _sicken_one(cluster: SuiteCluster, disks: Disks, sickness: Sickness, choice: random.Random, workdir: Path) -> Counts:
    leader = cluster.leader()
    followers = [node for node in cluster.nodes.values() if node is not leader]
    sick = leader if sickness.is_leader else choice.choice(followers)
    sync_ms = choice.choice(sickness.sync_ms)
    disk = disks[sick.name]
    with Work(cluster, "disk", workdir, client_starts_at=sick) as work, ThreadPoolExecutor(1) as pool:
        if cluster.leader() is not leader:
            raise RuntimeError(f"{leader.name} stopped leading before the fault, so the run would test another shape")
        disk.rule("sync", f"delay={sync_ms}", "state-" if sickness.is_state_only else "")
        began_at = time.monotonic()
        ended_at = began_at + sickness.duration_s
        filling = pool.submit(_fill_state, servers_from(cluster, leader), choice) if sickness.is_state_only else None
        shown: dict[str, bool] = {}
        while time.monotonic() < ended_at - CLEAR_EARLY_S:
            for sign, is_shown in _signs(cluster, sick, sickness).items():
                shown[sign] = shown.get(sign, False) or is_shown
            time.sleep(CHECK_S)
        disk.obey("rules-clear")
        time.sleep(CLEAR_EARLY_S)
        if filling is not None:
            filling.result()
        cluster.wait_back()
        ready_at = time.monotonic()
        work.finish()
        fault = f"syncs of {sync_ms} ms on {sick.name}"
        try:
            counts = work.judge(began_at, ready_at, GAP_S)
        except Violation as violation:
            raise Violation(f"with {fault}, {violation}") from violation
    if missing := [sign for sign, is_shown in shown.items() if not is_shown]:
        expected = "; ".join(missing)
        raise Violation(f"the cluster did not report {sickness.duration_s:g} s of {fault}. Expected, but never seen: {expected}")
    return counts | {"ready_s_max": round(ready_at - ended_at, 3)}


def _leaderships(cluster: Cluster) -> set[tuple[object, object]]:
    """Returns each pair of a leader and a term that a node reports."""
    views = [status_of(node) or {} for node in cluster.nodes.values()]
    return {(view.get("leader"), view.get("term")) for view in views}


def _write_unevenly(cluster: Cluster, choice: random.Random) -> list[str]:
    """Sends each write once, at random intervals and without waiting for the earlier ones. Returns the failures."""
    nodes = list(cluster.nodes.values())
    with ThreadPoolExecutor(EVEN_WRITES) as pool:
        writes = []
        for number in range(EVEN_WRITES):
            node = choice.choice(nodes)
            writes.append(pool.submit(node.try_call, "PUT", f"/state/uneven-{number}", {"value": number}, EVEN_WRITE_S))
            time.sleep(choice.uniform(0, EVEN_PAUSE_S_MAX))
    failures = []
    for write in writes:
        answer = write.result()
        if answer is None:
            failures.append("no response")
        elif answer.status not in (200, 201):
            failures.append(f"{answer.status} {answer.raw[:200]!r}")
    return failures


def _slow_down_all(cluster: SuiteCluster, disks: Disks, choice: random.Random, workdir: Path) -> Counts:
    with Work(cluster, "disk", workdir, client_starts_at=cluster.leader()) as work, ThreadPoolExecutor(1) as pool:
        before = _leaderships(cluster)
        for disk in disks.values():
            disk.rule("sync", f"delay={EVEN_SYNC_MS}")
        began_at = time.monotonic()
        stream_ends_at = began_at + EVEN_STREAM_S
        writing = pool.submit(_write_unevenly, cluster, choice)
        unready: set[str] = set()
        while not writing.done():
            unready |= {node.name for node in cluster.nodes.values() if not node.ready()}
            if time.monotonic() > stream_ends_at:
                work.stream.stop_submitting()
            time.sleep(CHECK_S)
        after = _leaderships(cluster)
        for disk in disks.values():
            disk.obey("rules-clear")
        fault = f"with syncs of {EVEN_SYNC_MS} ms on every node"
        if failures := writing.result():
            raise Violation(f"{fault}, {len(failures)} of {EVEN_WRITES} writes failed: {failures[:3]}")
        if after != before:
            raise Violation(f"{fault}, the leader and the term changed from {before} to {after}")
        if unready:
            raise Violation(f"{fault}, these nodes were not ready at times: {sorted(unready)}")
        work.finish()
        return work.judge(began_at, stream_ends_at, EVEN_GAP_S) | {"acknowledged": EVEN_WRITES}

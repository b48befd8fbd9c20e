"""Handlers for the liveness and readiness probes and the Prometheus metrics of this process."""

from __future__ import annotations

from taskquorum.common.protocol import MACHINE_VERSION_FLOOR
from taskquorum.errors import UnavailableError
from taskquorum_server.features.cluster.first_readiness import FirstReadiness
from taskquorum_server.http.call import Call
from taskquorum_server.http.disk import FREE_SHARE_MIN, Disk
from taskquorum_server.http.leader_proxy import cluster_status
from taskquorum_server.metrics.exporter import Metrics
from taskquorum_server.node.node import refusal
from taskquorum_server.scheduling.policy_queries import PolicyQueries


def healthz(call: Call) -> None:
    """The liveness probe. Fails if this process should be restarted."""
    if call.node.stopped is not None:
        raise UnavailableError(call.node.stopped or "the node has stopped. Check its log and restart it", code="stopped")
    call.object({"status": "ok"})


def readyz(call: Call, policy: PolicyQueries, disk: Disk, first_readiness: FirstReadiness) -> None:
    """The readiness probe. Succeeds if the node follows the current log and, if it leads, has loaded its placement policy."""
    if call.lifetime.is_stopping:
        raise UnavailableError("the node is stopping. Use another node", code="stopping")
    if call.node.stopped is not None:
        raise UnavailableError(call.node.stopped or "the node has stopped. Check its log and restart it", code="stopped")
    if call.state.is_fenced:
        raise refusal(call.state)
    if call.node.writes_refused is not None:
        raise call.node.writes_refused()
    status = cluster_status(call.node)
    if status.get("leader") is None:
        waiting = status.get("waiting")
        raise UnavailableError(
            waiting or "this node knows no leader. Wait for the election, or check that a majority of the nodes is reachable",
            code="no_leader",
        )
    # Check leadership with `status` instead of `node.is_leader`, which is updated a moment later. Otherwise a new leader would
    # briefly report itself as ready before its scheduler has loaded.
    if status["leader"] == call.node.node_id and policy.queue is None:
        raise UnavailableError(
            "this node is the leader, but its placement policy is still loading. Retry in a few seconds", code="starting"
        )
    if reason := status.get("lagging"):
        raise UnavailableError(f"this node is not ready, because {reason}. Use another node meanwhile", code="lagging")
    if status["machine_version"] < MACHINE_VERSION_FLOOR:
        raise UnavailableError(
            f"this node is not ready, because the cluster is at machine version {status['machine_version']} and this release "
            f"needs {MACHINE_VERSION_FLOOR}. A leader of this release raises the version at once. If the leader still runs "
            f"0.8.0, run `taskquorum cluster transfer {call.node.node_id}`",
            code="old_machine_version",
        )
    first_readiness.check(status.get("unreached_by", ()))
    free = disk.free_share()
    # A node with a full disk still serves reads and accepts results, so it stays ready and only reports the problem.
    full = (
        {"detail": f"this node rejects submits because only {free:.1%} of its disk is free. Free up disk space"}
        if free < FREE_SHARE_MIN
        else {}
    )
    call.object({"status": "ready", **full})


def metrics(call: Call, counters: Metrics) -> None:
    """Returns the metrics in the Prometheus text format."""
    counters.render(lambda text: call.answer(200, text, b"text/plain; version=0.0.4; charset=utf-8"))

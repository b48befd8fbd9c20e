"""Probes and counters of one process."""

from __future__ import annotations

from typing import Final

from taskquorum.errors import UnavailableError
from taskquorum_server.http.call import Call
from taskquorum_server.http.disk import FREE_SHARE_MIN
from taskquorum_server.http.leader_proxy import cluster_status
from taskquorum_server.node.node import refusal

READY_LAG_MAX: Final = 1.0
"""Seconds a node may be behind the known commit index, and still be ready."""


def healthz(call: Call) -> None:
    """Whether this process should be left running."""
    if call.services.node.stopped is not None:
        raise UnavailableError(call.services.node.stopped or "the node has stopped", code="stopped")
    call.object({"status": "ok"})


def readyz(call: Call) -> None:
    """Whether this node should get requests: a known leader, little to catch up, and a policy if it leads."""
    services = call.services
    if services.stopping:
        raise UnavailableError("the node is stopping", code="stopping")
    if services.node.stopped is not None:
        raise UnavailableError(services.node.stopped or "the node has stopped", code="stopped")
    if services.state.is_fenced:
        raise refusal(services.state)
    status = cluster_status(call.services)
    if status.get("leader") is None:
        waiting = status.get("waiting")
        raise UnavailableError(waiting or "this node knows no leader", code="no_leader")
    # Not `is_leader`, which follows a moment later: the node would be ready in between.
    if status["leader"] == services.node.node_id and services.policy_queries is None:
        raise UnavailableError("this node leads, and its placement policy is still loading", code="starting")
    if services.apply_lag.seconds(status["commit_index"], status["applied_index"]) > READY_LAG_MAX:
        raise UnavailableError("this node applies entries more than a second late", code="lagging")
    free = services.alerts.disk_free()
    # Reads and results are still served here: the node reports the full disk, and stays ready.
    full = {"detail": f"{free:.1%} of this node's disk is free: it refuses submits"} if free < FREE_SHARE_MIN else {}
    call.object({"status": "ready", **full})


def metrics(call: Call) -> None:
    """Prometheus text."""
    call.answer(200, call.services.metrics.text(), b"text/plain; version=0.0.4; charset=utf-8")

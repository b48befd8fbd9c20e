"""Combines what each node reports about itself: its view of the others, and its alerts."""

from __future__ import annotations

import asyncio
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.common.protocol import API_BASE
from taskquorum.errors import ProblemError
from taskquorum_server.alerts.rules import ELECTION_FAILURES, NATIVE_NAMES, PER_NODE
from taskquorum_server.features.cluster.status import ClusterStatus
from taskquorum_server.http.call import Call
from taskquorum_server.http.leader_proxy import request_node

ANSWER_S: Final = 1.0
"""Timeout for fetching another node's status."""
VIEWS_MAX: Final = 16
"""Maximum number of other nodes whose view is fetched."""
_OF_ONE_NODE: Final = PER_NODE.union(NATIVE_NAMES, [ELECTION_FAILURES])


class _Report(NamedTuple):
    node_id: str
    status: dict[str, Any]
    problem: str | None = None
    """The reason why `status` is empty."""


def views(call: Call, cluster: ClusterStatus) -> None:
    """Returns every node's own view of the cluster. Views that differ indicate a network partition or a very recent change."""

    async def answer() -> None:
        reports = await _reports(call, cluster, VIEWS_MAX)
        call.object({"views": [_view(report) for report in reports], "observed_at": reports[0].status.get("observed_at")})

    call.lifetime.run(answer())


def alerts(call: Call, cluster: ClusterStatus) -> None:
    """Returns the alerts of all nodes, critical ones first. An alert about the whole cluster is listed once."""

    async def answer() -> None:
        reports = await _reports(call, cluster, None)
        found: dict[tuple[str, str | None], dict[str, Any]] = {}
        for report in reports:
            for alert in report.status.get("alerts", ()):
                node_id = report.node_id if alert["name"] in _OF_ONE_NODE else None
                found.setdefault((alert["name"], node_id), alert | {"node_id": node_id})
        items = sorted(found.values(), key=lambda alert: (alert["severity"] != "critical", alert["name"]))
        call.object({"items": items, "unreachable": {report.node_id: report.problem for report in reports if report.problem}})

    call.lifetime.run(answer())


async def _reports(call: Call, cluster: ClusterStatus, others_max: int | None) -> list[_Report]:
    """Returns this node's status, followed by those of the others."""
    own = msgspec.json.decode(cluster.text(), type=dict[str, Any])
    others = [node for node in own.get("nodes", ()) if node["node_id"] != call.node.node_id][:others_max]
    return [_Report(call.node.node_id, own), *await asyncio.gather(*(_request(call, node) for node in others))]


async def _request(call: Call, node: dict[str, Any]) -> _Report:
    node_id = node["node_id"]
    address = node.get("http_address")
    if address is None:
        return _Report(node_id, {}, "its HTTP address is not known")
    try:
        async with asyncio.timeout(ANSWER_S):
            status, _, body = await request_node(call, address, "GET", f"{API_BASE}/cluster/status", idle=call.peers.idle)
        if status == 200:
            return _Report(node_id, msgspec.json.decode(body, type=dict[str, Any]))
        return _Report(node_id, {}, f"it responded with HTTP status {status}")
    except ProblemError, TimeoutError, msgspec.DecodeError:
        return _Report(node_id, {}, "it did not respond")


def _view(report: _Report) -> dict[str, Any]:
    shown = {name: report.status.get(name) for name in ("leader", "term", "applied_index")}
    sees = {node["node_id"]: node.get("status") for node in report.status.get("nodes", ())}
    return {"node_id": report.node_id, "problem": report.problem, **shown, "sees": sees}

"""Leadership transfer from any node: done here on the leader, else forwarded to it (`leader_proxy.py`).

A leader that is drained, or a drained node that is elected, transfers leadership to a healthy voter.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import msgspec

from taskquorum.common.protocol import API_BASE
from taskquorum.errors import ProblemError, UnavailableError, problem_error
from taskquorum_server.http.leader_proxy import (
    FORWARDED,
    cluster_status,
    leader_address,
    request_node,
    run_in_background,
)
from taskquorum_server.node.node import Failed, guarded

if TYPE_CHECKING:
    from taskquorum_server.http.call import Call
    from taskquorum_server.services import Services

LOG = logging.getLogger("taskquorum.api")

Done = Callable[[bool, str], None]


def transfer_leadership(call: Call, to: str | None, then: Done, failed: Failed) -> None:
    """Transfers leadership to `to`, or to the most caught-up node; `then` gets whether it succeeded, and why not."""
    services, node = call.services, call.services.node
    if node.is_leader or FORWARDED in call.request.headers:
        node.transfer_leader(to, then, failed)
        return
    address = leader_address(services)
    if address is None:
        failed(UnavailableError("this node knows no leader to forward the request to", code="no_leader"))
        return
    run_in_background(services, _request_transfer(call, address, to, then, failed))


async def _request_transfer(call: Call, address: str, to: str | None, then: Done, failed: Failed) -> None:
    try:
        body_sent = msgspec.json.encode({"to": to})
        status, _, body = await request_node(call, address, "POST", f"{API_BASE}/cluster/transfer-leader", body_sent)
        document = msgspec.json.decode(body, type=dict[str, Any])
    except msgspec.DecodeError:
        failed(UnavailableError("the leader's response is not JSON", code="no_leader"))
        return
    except ProblemError as problem:
        failed(problem)
        return
    if status == 200:
        guarded(then, failed, bool(document.get("done")), str(document.get("detail", "")))
    else:
        failed(problem_error(status, document))


def transfer_if_drained(services: Services) -> None:
    """Transfers leadership to a healthy voter if this node leads and is drained."""
    if not services.node.is_leader or services.stopping:
        return
    nodes = cluster_status(services).get("nodes", ())
    own: dict[str, Any] = next((item for item in nodes if item["node_id"] == services.node.node_id), {})
    others = [
        item["node_id"]
        for item in nodes
        if item["node_id"] != services.node.node_id and item.get("status") == "healthy" and item.get("node_role") == "follower"
    ]
    if own.get("status") in ("draining", "drained") and others:
        services.node.transfer_leader(others[0], _log_transfer, _log_failure)


def _log_transfer(done: bool, detail: str) -> None:
    LOG.info("leader is drained, leadership transfer %s: %s", "done" if done else "failed", detail)


def _log_failure(problem: ProblemError) -> None:
    LOG.warning("leader is drained, leadership transfer failed: %s", problem)

"""Transfers leadership. A node that is not the leader forwards the request to it (see `leader_proxy.py`).

When the leader is drained, or a drained node is elected, it transfers leadership to a healthy voter.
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
)
from taskquorum_server.node.node import Failed, Node, guarded

if TYPE_CHECKING:
    from taskquorum_server.http.call import Call

LOG = logging.getLogger("taskquorum.api")

Done = Callable[[bool, str], None]


def transfer_leadership(call: Call, to: str | None, then: Done, failed: Failed) -> None:
    """Transfers leadership to `to`, or to the most up-to-date node. Calls `then` with a success flag and an explanation."""
    node = call.node
    if node.is_leader or FORWARDED in call.request.headers:
        node.transfer_leader(to, then, failed)
        return
    address = leader_address(node)
    if address is None:
        failed(
            UnavailableError(
                "cannot forward the request because this node knows no leader. Retry after the election", code="no_leader"
            )
        )
        return
    call.lifetime.run(_request_transfer(call, address, to, then, failed))


async def _request_transfer(call: Call, address: str, to: str | None, then: Done, failed: Failed) -> None:
    try:
        body_sent = msgspec.json.encode({"to": to})
        status, _, body = await request_node(call, address, "POST", f"{API_BASE}/cluster/transfer-leader", body_sent)
        document = msgspec.json.decode(body, type=dict[str, Any])
    except msgspec.DecodeError:
        failed(
            UnavailableError(
                "the leader's response is not valid JSON. Retry, and check that the leader's HTTP address points to a "
                "taskquorum node",
                code="no_leader",
            )
        )
        return
    except ProblemError as problem:
        failed(problem)
        return
    if status == 200:
        guarded(then, failed, bool(document.get("done")), str(document.get("detail", "")))
    else:
        failed(problem_error(status, document))


def transfer_if_drained(node: Node) -> None:
    """Transfers leadership to a healthy voter if this node leads and is drained."""
    if not node.is_leader:
        return
    nodes = cluster_status(node).get("nodes", ())
    own: dict[str, Any] = next((item for item in nodes if item["node_id"] == node.node_id), {})
    if not own.get("drain"):
        return
    followers = [item for item in nodes if item.get("node_role") == "follower" and not item.get("drain")]
    # Right after an election, the followers' last reports can still say that they lag because they know no leader.
    others = [item["node_id"] for status in ("healthy", "lagging") for item in followers if item.get("status") == status]
    if others:
        node.transfer_leader(others[0], _log_transfer, _log_failure)


def _log_transfer(done: bool, detail: str) -> None:
    LOG.info("this node is drained, so it tried to transfer leadership (%s): %s", "done" if done else "failed", detail)


def _log_failure(problem: ProblemError) -> None:
    LOG.warning("this node is drained, but could not transfer leadership: %s", problem)

"""Waits until the nodes have verified their blobs, and adds their findings to the result of `POST /cluster/verify`."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any, Final

import msgspec

from taskquorum.common.protocol import API_BASE
from taskquorum.errors import ProblemError
from taskquorum_server.features.blobs.schema import BlobVerification
from taskquorum_server.features.blobs.service import NodeBlobs
from taskquorum_server.http.call import Call
from taskquorum_server.http.leader_proxy import cluster_status, request_node

POLL_S: Final = 0.2
WAIT_S_MIN: Final = 1.0
"""The nodes get this long to respond, even if the verification of the state has used up the request's timeout."""
_EARLIER_RELEASE: Final = "this node's release does not report on its blobs. Check its log, or upgrade it"


def latest(call: Call, blobs: NodeBlobs) -> None:
    """Responds with this node's latest verification of the blobs."""
    call.object(blobs.service.replicator.verification)


async def add_findings(call: Call, blobs: NodeBlobs, view: dict[str, Any], deadline_s: float) -> None:
    """Changes `view` so that it is only complete and only agrees if every node has found its blobs intact by the deadline."""
    if not blobs.totals().count:
        return
    deadline_s = max(deadline_s, call.loop.time() + WAIT_S_MIN)

    async def add(node: dict[str, Any]) -> None:
        found = await _wait_for(call, blobs, node["node_id"], deadline_s)
        if found is None:
            node["error"] = node["error"] or _EARLIER_RELEASE
        elif problem := _problem(found):
            node["error"] = node["error"] or problem
            view["agrees"] = view["complete"] = False

    await asyncio.gather(*(add(node) for node in view["nodes"] if node["computed"] is not None))


async def _wait_for(call: Call, blobs: NodeBlobs, node_id: str, deadline_s: float) -> BlobVerification | None:
    """Returns a node's result when it is final or at the deadline. Returns None if the node's release has no such result."""
    found: BlobVerification | None = BlobVerification(error="the node did not respond at its HTTP address")
    with suppress(TimeoutError):
        async with asyncio.timeout_at(deadline_s):
            while not call.lifetime.is_stopping:
                if node_id == call.state.node_id:
                    found = blobs.service.replicator.verification
                elif address := _address_of(call, node_id):
                    found = await _ask(call, address)
                else:  # A node that has just started may not have learned the address yet.
                    await asyncio.sleep(POLL_S)
                    continue
                if found is None or not found.running:
                    break
                await asyncio.sleep(POLL_S)
    return found


def _address_of(call: Call, node_id: str) -> str | None:
    return next((node["http_address"] for node in cluster_status(call.node)["nodes"] if node["node_id"] == node_id), None)


async def _ask(call: Call, address: str) -> BlobVerification | None:
    try:
        status, _, body = await request_node(call, address, "GET", f"{API_BASE}/cluster/blob-verification")
    except ProblemError:
        return BlobVerification(error=f"the node did not respond at {address}")
    if status == 404:
        return None
    if status != 200:
        return BlobVerification(error=f"the node responded with the status {status}")
    return msgspec.json.decode(body, type=BlobVerification)


def _problem(found: BlobVerification) -> str | None:
    if found.running:
        return "the node is still reading its blobs. Retry with a higher timeout"
    if found.damaged:
        return (
            f"blob files were damaged or missing ({found.damaged} in all). The node fetches them if another node has a copy, "
            "so verify again"
        )
    if found.lost:
        return f"blobs are lost ({found.lost} in all). Find them with `taskquorum blob list`, and upload them again"
    return found.error and f"the blobs could not be verified: {found.error}"

"""Confirms the places of all nodes' data directories, after which they delete objects from the bucket again (see `home.py`)."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any, Final

import msgspec

from taskquorum.common.protocol import API_BASE
from taskquorum.errors import ProblemError, StorageFullError
from taskquorum_server.features.blobs.schema import DirectoriesConfirmed
from taskquorum_server.features.blobs.service import NodeBlobs
from taskquorum_server.http.call import Call
from taskquorum_server.http.caller import until
from taskquorum_server.http.field_types import EmptyBody
from taskquorum_server.http.leader_proxy import FORWARDED, cluster_status, request_node

_empty: Final = msgspec.json.Decoder(EmptyBody)


async def confirm_directories(call: Call, blobs: NodeBlobs) -> None:
    """Confirms this node's directory, and passes the request on to the other members unless it came from one of them."""
    call.decode(_empty)
    status = cluster_status(call.node)
    is_passed_on = FORWARDED in call.headers
    await until(call.audit)
    confirmed = DirectoriesConfirmed([], [])
    service = blobs.service
    if service.home.has_moved:
        await call.in_task(_confirm_own(blobs))
        confirmed.moved.append(status["node_id"])
    if not is_passed_on and service.store.bucket is not None:
        others = [node for node in status["nodes"] if node["node_id"] != status["node_id"] and node["node_role"] != "observer"]
        await call.in_task(_pass_on(call, others, confirmed))
    call.object(confirmed)


async def _confirm_own(blobs: NodeBlobs) -> None:
    try:
        await blobs.service.store.on_disk(blobs.service.home.confirm)
    except OSError as error:
        raise StorageFullError(f"the move could not be recorded: {error}. Check the node's disk, and retry") from error


async def _pass_on(call: Call, nodes: list[dict[str, Any]], confirmed: DirectoriesConfirmed) -> None:
    async def ask(node: dict[str, Any]) -> None:
        if address := node["http_address"]:
            with suppress(ProblemError):
                status, _, body = await request_node(call, address, "POST", f"{API_BASE}/cluster/confirm-directories", b"{}")
                if status == 200:
                    confirmed.moved += msgspec.json.decode(body, type=DirectoriesConfirmed).moved
                    return
        confirmed.unreached.append(node["node_id"])

    await asyncio.gather(*map(ask, nodes))

"""Forwards requests that only the leader can answer to its HTTP address.

What always holds: a request is forwarded at most once (the header `Taskquorum-Forwarded` prevents loops), on a connection of its
own with the caller's token, and the leader's response is returned unchanged.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine
from ssl import SSLContext
from typing import TYPE_CHECKING, Any, Final

import msgspec

from taskquorum.errors import ProblemError, UnavailableError

if TYPE_CHECKING:
    from taskquorum_server.http.call import Call
    from taskquorum_server.services import Services

LOG = logging.getLogger("taskquorum.api")

FORWARDED: Final = "taskquorum-forwarded"
FORWARD_S: Final = 12.0
HEAD_BYTES_MAX: Final = 1 << 16
ANSWER_BYTES_MAX: Final = 8 << 20
_RETURNED_HEADERS: Final = ("taskquorum-revision", "retry-after")
"""Headers of the answer that come back beside its type."""


def cluster_status(services: Services) -> dict[str, Any]:
    """This node's view of the cluster."""
    shown: dict[str, Any] = msgspec.json.decode(services.state.status())
    return shown


def leader_address(services: Services) -> str | None:
    """The HTTP address of the leader that this node knows, None without one."""
    if services.node.leader is None:
        return None
    addresses = {item["node_id"]: item.get("http_address") for item in cluster_status(services).get("nodes", ())}
    return addresses.get(services.node.leader)


def run_in_background(services: Services, work: Coroutine[Any, Any, None]) -> None:
    """Runs a rare call that waits for another node."""
    task = services.loop.create_task(work)
    services.background.add(task)
    task.add_done_callback(services.background.discard)


def forward_to_leader(call: Call) -> None:
    """Forwards this request to the leader; 503 `no_leader` when there is none or the request was forwarded already, and
    `starting` on the leader itself while its policy is loading."""
    if call.services.node.is_leader:
        call.fail(
            UnavailableError("this node leads, and its placement policy is still loading", code="starting", retry_after_s=1)
        )
        return
    address = None if FORWARDED in call.request.headers else leader_address(call.services)
    if address is None:
        call.fail(UnavailableError("this node knows no leader to forward the request to", code="no_leader", retry_after_s=1))
        return
    run_in_background(call.services, _forward(call, address))


async def _forward(call: Call, address: str) -> None:
    request = call.request
    target = request.path + ("?" + request.query if request.query else "")
    try:
        status, headers, body = await request_node(call, address, request.route.method, target, request.body)
    except ProblemError as problem:
        call.fail(problem)
        return
    extra = b"".join(b"%b: %b\r\n" % (name.encode(), headers[name].encode()) for name in _RETURNED_HEADERS if name in headers)
    call.answer(status, body, headers.get("content-type", "application/json").encode(), None, extra)


async def request_node(
    call: Call, address: str, method: str, target: str, body: bytes = b""
) -> tuple[int, dict[str, str], bytes]:
    """One request to another node for the caller of `call`: status, headers (names in lower case) and body.

    Raises UnavailableError when it does not answer in FORWARD_S."""
    try:
        async with asyncio.timeout(FORWARD_S):
            authorization = call.request.headers.get("authorization")
            return await _request(address, method, target, body, authorization, call.services.peers_tls)
    except (OSError, ValueError, EOFError, asyncio.LimitOverrunError, TimeoutError) as error:
        LOG.warning("%s %s sent to the node at %s failed: %s", method, target, address, error or type(error).__name__)
        raise UnavailableError("the leader did not respond", code="no_leader", retry_after_s=1) from error


async def _request(
    address: str, method: str, target: str, body: bytes, authorization: str | None, tls: SSLContext | None
) -> tuple[int, dict[str, str], bytes]:
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host.strip("[]"), int(port), limit=HEAD_BYTES_MAX, ssl=tls)
    try:
        content = f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n" if body else ""
        if authorization is not None:
            content += f"Authorization: {authorization}\r\n"
        head = f"{method} {target} HTTP/1.1\r\nHost: {address}\r\n{FORWARDED}: 1\r\nConnection: close\r\n{content}\r\n"
        writer.write(head.encode("latin-1") + body)
        first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").rstrip().split("\r\n")
        headers = {name.strip().lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
        length = int(headers.get("content-length", "0"))
        if length > ANSWER_BYTES_MAX:
            raise ValueError(f"an answer of {length} bytes")
        return int(first.split(" ", 2)[1]), headers, await reader.readexactly(length)
    finally:
        writer.close()

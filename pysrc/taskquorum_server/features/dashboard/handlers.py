"""The live page at `/ui/` (docs/live-page.md): its files, the stream that feeds it, and how each node sees the others.

The files need no token, so that the page can ask for one. They are read when the process starts.
"""

from __future__ import annotations

import asyncio
import hashlib
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.common.protocol import API_BASE
from taskquorum.errors import NotFoundError, ProblemError
from taskquorum_server.http.call import SSE, Call
from taskquorum_server.http.leader_proxy import cluster_status, request_node, run_in_background
from taskquorum_server.http.streams import EventStream

FOLDER: Final = Path(__file__).parent / "ui"
TYPES: Final = {
    ".html": b"text/html; charset=utf-8",
    ".css": b"text/css; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".svg": b"image/svg+xml",
}
POLICY: Final = (
    b"Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    b"base-uri 'none'; form-action 'none'; frame-ancestors 'none'\r\n"
    b"X-Content-Type-Options: nosniff\r\nReferrer-Policy: no-referrer\r\nCache-Control: no-cache\r\n"
)
"""All from this node and nothing inline, so that a text which got into the page could not run."""
VIEW_S: Final = 1.0
"""Longest wait for another node's view."""
VIEWS_MAX: Final = 16
"""Nodes whose view is requested."""


class _File(NamedTuple):
    content: bytes
    content_type: bytes
    tag: str


def _read() -> dict[str, _File]:
    files = {}
    for path in sorted(FOLDER.rglob("*")):
        if path.suffix in TYPES:
            content = path.read_bytes()
            tag = f'"{hashlib.sha256(content).hexdigest()[:16]}"'
            files[path.relative_to(FOLDER).as_posix()] = _File(content, TYPES[path.suffix], tag)
    return files


_FILES: Final = _read()


def folder(call: Call) -> None:
    """`/ui` as people type it."""
    call.answer(308, b"", b"text/plain", None, b"Location: /ui/\r\n")


def file(call: Call) -> None:
    """A file of the page; `/ui/` itself is the page."""
    found = _FILES.get(call.params["file"] or "index.html")
    if found is None:
        raise NotFoundError("the live page has no such file: it is at /ui/", field="file")
    known = call.request.headers.get("if-none-match", "")
    headers = POLICY + b"ETag: %b\r\n" % found.tag.encode()
    if found.tag in known:
        call.answer(304, b"", found.content_type, None, headers)
    else:
        call.answer(200, found.content, found.content_type, None, headers)


def stream(call: Call) -> None:
    """First `hello` with the whole picture, then a `tick` at most twice a second (docs/live-page.md)."""
    feed = call.services.dashboard
    tick = 0

    def read() -> tuple[list[bytes], bool]:
        nonlocal tick
        message = feed.message_since(tick)
        tick = feed.tick
        return ([] if message is None else [message]), False

    EventStream(call, SSE, read, subscribe=feed.follow).begin()


# ---- views of all nodes --------------------------------------------------------------------------


def views(call: Call) -> None:
    """Every node's own view of the others: where they differ, the network is cut or a node has just changed."""
    run_in_background(call.services, _views(call))


async def _views(call: Call) -> None:
    seen = cluster_status(call.services)
    others = [node for node in seen.get("nodes", ()) if node["node_id"] != call.services.node.node_id][:VIEWS_MAX]
    asked = await asyncio.gather(*(_request_view(call, node) for node in others))
    call.object({"views": [_shown(call.services.node.node_id, seen), *asked], "observed_at": seen.get("observed_at")})


async def _request_view(call: Call, node: dict[str, Any]) -> dict[str, Any]:
    """One node's view, or why there is none."""
    node_id, address = node["node_id"], node.get("http_address")
    if address is None:
        return _shown(node_id, None, "its HTTP address is not known")
    try:
        async with asyncio.timeout(VIEW_S):
            status, _, body = await request_node(call, address, "GET", f"{API_BASE}/cluster/status")
        if status == 200:
            return _shown(node_id, msgspec.json.decode(body, type=dict[str, Any]))
        return _shown(node_id, None, f"it answered {status}")
    except (ProblemError, TimeoutError, msgspec.DecodeError):
        return _shown(node_id, None, "it did not answer")


def _shown(node_id: str, status: dict[str, Any] | None, problem: str | None = None) -> dict[str, Any]:
    fields = status or {}
    return {
        "node_id": node_id,
        "problem": problem,
        "leader": fields.get("leader"),
        "term": fields.get("term"),
        "applied_index": fields.get("applied_index"),
        "sees": {node["node_id"]: node.get("status") for node in fields.get("nodes", ())},
    }

"""Serves the dashboard at `/ui/` (docs/operations/dashboard.md): its static files, its event stream and each node's cluster view.

The files are served without a token so that the page can prompt for one. They are loaded when the process starts.
"""

from __future__ import annotations

import asyncio
import hashlib
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from taskquorum.common.protocol import API_BASE
from taskquorum.errors import NotFoundError, ProblemError
from taskquorum_server.features.dashboard.feed import DashboardFeed
from taskquorum_server.http.call import SSE, Call
from taskquorum_server.http.leader_proxy import cluster_status, request_node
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
"""Security headers that allow only resources from this node and no inline code, so that injected text cannot run as a script."""
VIEW_S: Final = 1.0
"""Timeout for fetching another node's view of the cluster."""
VIEWS_MAX: Final = 16
"""Maximum number of other nodes whose view is fetched."""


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
    """Redirects `/ui` to `/ui/`."""
    call.answer(308, b"", b"text/plain", None, b"Location: ui/\r\n")


def file(call: Call) -> None:
    """Serves one of the dashboard's files. `/ui/` serves `index.html`."""
    found = _FILES.get(call.params["file"] or "index.html")
    if found is None:
        raise NotFoundError(
            f"the dashboard has no file {call.params['file'][:100]!r}. Open /ui/ to see the dashboard", field="file"
        )
    known = call.request.headers.get("if-none-match", "")
    headers = POLICY + b"ETag: %b\r\n" % found.tag.encode()
    if found.tag in known:
        call.answer(304, b"", found.content_type, None, headers)
    else:
        call.answer(200, found.content, found.content_type, None, headers)


def stream(call: Call, feed: DashboardFeed) -> None:
    """Streams a `hello` event with the full state, then a `tick` event at most twice a second (see architecture.md)."""
    tick = 0

    def read() -> tuple[list[bytes], bool]:
        nonlocal tick
        message = feed.message_since(tick, call.tenant)
        tick = feed.tick
        return ([] if message is None else [message]), False

    EventStream(call, SSE, read, subscribe=feed.follow).begin()


# ---- views of all nodes --------------------------------------------------------------------------


def views(call: Call) -> None:
    """Returns every node's own view of the cluster. Views that differ indicate a network partition or a very recent change."""
    call.lifetime.run(_views(call))


async def _views(call: Call) -> None:
    seen = cluster_status(call.node)
    others = [node for node in seen.get("nodes", ()) if node["node_id"] != call.node.node_id][:VIEWS_MAX]
    asked = await asyncio.gather(*(_request_view(call, node) for node in others))
    call.object({"views": [_shown(call.node.node_id, seen), *asked], "observed_at": seen.get("observed_at")})


async def _request_view(call: Call, node: dict[str, Any]) -> dict[str, Any]:
    """Fetches one node's view of the cluster. On failure, the result's `problem` gives the reason."""
    node_id = node["node_id"]
    address = node.get("http_address")
    if address is None:
        return _shown(node_id, None, "its HTTP address is not known")
    try:
        async with asyncio.timeout(VIEW_S):
            status, _, body = await request_node(call, address, "GET", f"{API_BASE}/cluster/status")
        if status == 200:
            return _shown(node_id, msgspec.json.decode(body, type=dict[str, Any]))
        return _shown(node_id, None, f"it responded with HTTP status {status}")
    except ProblemError, TimeoutError, msgspec.DecodeError:
        return _shown(node_id, None, "it did not respond")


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

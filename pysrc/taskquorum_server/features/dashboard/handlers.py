"""Serves the dashboard at `/ui/` (docs/operations/dashboard.md): its static files and its event stream.

The files are served without a token so that the page can prompt for one. They are loaded when the process starts.
"""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Final, NamedTuple

from taskquorum.errors import NotFoundError
from taskquorum_server.features.dashboard.feed import DashboardFeed
from taskquorum_server.http.call import SSE, Call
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

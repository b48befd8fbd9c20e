"""Posts small requests in a fraction of the CPU time that aiohttp takes.

Only the usual case is handled: a JSON response with status 200 and a length. Anything else gives None, and the caller then sends
the request again through `Link`, which knows every error. The request must therefore be safe to repeat.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from typing import Any, Final, cast

import orjson
from yarl import URL

from taskquorum.client.transport import ATTEMPT_S, CONNECT_S, Link
from taskquorum.common.protocol import REPEATABLE_HEADER
from taskquorum.common.urls import url_of

IDLE_MAX: Final = 32
IDLE_S: Final = 15.0
"""An older idle connection is not used again, because a firewall may have dropped it silently."""
HEAD_BYTES_MAX: Final = 64 << 10
_HEAD: Final = re.compile(rb"HTTP/1\.[01] 200.*?\r\ncontent-length: *(\d{1,6})\r\n", re.IGNORECASE | re.DOTALL)

Then = Callable[[Any], None]


class _Connection(asyncio.Protocol):
    """One connection with at most one request in flight."""

    transport: asyncio.Transport

    def __init__(self, server: str, head: tuple[bytes, bytes], on_end: Callable[[_Connection, Any], None]) -> None:
        self.server = server
        self.head = head
        self._on_end = on_end
        self.used_at = 0.0
        self._received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_end(self, None)

    def data_received(self, data: bytes) -> None:
        received = self._received = self._received + data
        if (end := received.find(b"\r\n\r\n")) < 0 and len(received) < HEAD_BYTES_MAX:
            return
        if (head := _HEAD.match(received, 0, end + 2)) is not None and len(received) < end + 4 + int(head[1]):
            return
        try:
            value = head and orjson.loads(received[end + 4 :])
        except orjson.JSONDecodeError:
            value = None
        self._received = b""
        if b"\nconnection: close" in received[:end].lower():
            self.transport.close()
        self._on_end(self, value)


class DirectPosts:
    """Keeps connections to a link's current server. Use it only on the event loop on which it was created."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._loop = asyncio.get_running_loop()
        self._idle: list[_Connection] = []
        self._busy: dict[_Connection, Then] = {}
        self._opening: set[asyncio.Task[None]] = set()
        self._watchdog: asyncio.TimerHandle | None = None

    @property
    def is_possible(self) -> bool:
        """Whether the server is reached without a forward proxy."""
        return self._link.proxies[self._link.server] is None

    def post(self, path: str, body: bytes, then: Then) -> None:
        """Sends a request, and calls `then` exactly once, with the decoded response or with None."""
        while self._idle:
            connection = self._idle.pop()
            is_usable = connection.server == self._link.server and not connection.transport.is_closing()
            if is_usable and self._loop.time() < connection.used_at + IDLE_S:
                return self._send(connection, path, body, then)
            connection.transport.abort()

        def on_opened(task: asyncio.Task[None]) -> None:
            self._opening.discard(task)
            if task.cancelled() or task.exception():
                then(None)

        self._opening.add(opening := asyncio.Task(self._open(self._link.server, path, body, then)))
        opening.add_done_callback(on_opened)

    def response_to(self, path: str, body: bytes) -> asyncio.Future[Any]:
        """Works like `post`, and returns a future of the response."""
        response = self._loop.create_future()

        def then(value: Any) -> None:
            if not response.done():
                response.set_result(value)

        self.post(path, body, then)
        return response

    def close(self) -> None:
        for task in self._opening:
            task.cancel()
        for connection in (*self._idle, *self._busy):
            connection.transport.abort()

    async def _open(self, server: str, path: str, body: bytes, then: Then) -> None:
        url = URL(url_of(server, ""), encoded=True)
        link = self._link
        # The session has the token and the other headers that every request of the link carries.
        headers = {
            "Host": url.raw_authority,
            "Content-Type": "application/json",
            REPEATABLE_HEADER: "1",
            **link.session().headers,
            **link.basic_credentials[server],
        }
        lines = "".join(f"{name}: {value}\r\n" for name, value in {"User-Agent": "taskquorum", **headers}.items())
        connection = _Connection(server, (url.raw_path.encode(), lines.encode()), self._on_end)
        async with asyncio.timeout(CONNECT_S):
            tls = link.tls() if url.scheme == "https" else None
            await self._loop.create_connection(lambda: connection, url.raw_host or "", url.port or 0, ssl=tls)
        if connection.transport.is_closing():
            raise ConnectionResetError
        self._send(connection, path, body, then)

    def _send(self, connection: _Connection, path: str, body: bytes, then: Then) -> None:
        self._busy[connection], connection.used_at, (base, lines) = then, self._loop.time(), connection.head
        for name, value in self._link.pin.headers.items():
            lines += f"{name}: {value}\r\n".encode()
        request = b"POST %b%b HTTP/1.1\r\n%bContent-Length: %d\r\n\r\n%b" % (base, path.encode(), lines, len(body), body)
        connection.transport.write(request)
        self._watchdog = self._watchdog or self._loop.call_later(1, self._end_overdue)

    def _end_overdue(self) -> None:
        """Gives up on requests that have timed out, and sooner on those to a server that the link has left."""
        for connection in list(self._busy):
            if self._loop.time() > connection.used_at + (ATTEMPT_S if connection.server == self._link.server else 1):
                self._link.next_server(connection.server)
                connection.transport.abort()
        self._watchdog = self._loop.call_later(1, self._end_overdue) if self._busy else None

    def _on_end(self, connection: _Connection, value: Any) -> None:
        then = self._busy.pop(connection, None)
        if then is None or value is None or len(self._idle) >= IDLE_MAX:
            connection.transport.abort()
        else:
            self._idle.append(connection)
        if then is not None:
            then(value)

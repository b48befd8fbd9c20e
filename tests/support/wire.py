"""A minimal HTTP/1.1 client on asyncio, so that generating load takes less CPU than serving it.

Each connection has at most one request in flight, and responses must have a Content-Length (`events` reads server-sent events).
If a connection breaks, its request fails with ConnectionError and the next request reconnects.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator

import orjson


class Connection(asyncio.Protocol):
    """A keep-alive connection to one server."""

    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self.port = port
        self.transport: asyncio.Transport | None = None
        self.buffer = bytearray()
        self.waiter: asyncio.Future[tuple[int, bytes]] | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport) or hasattr(transport, "write")
        self.transport = transport  # type: ignore[assignment]
        self.buffer.clear()

    def connection_lost(self, error: Exception | None) -> None:
        self.transport = None
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_exception(ConnectionError("the server closed the connection"))

    def data_received(self, data: bytes) -> None:
        self.buffer += data
        end = self.buffer.find(b"\r\n\r\n")
        if end < 0:
            return
        head = bytes(self.buffer[:end]).lower()
        at = head.find(b"content-length:")
        length = int(head[at + 15 :].split(b"\r\n", 1)[0]) if at >= 0 else 0
        if len(self.buffer) < end + 4 + length:
            return
        body = bytes(self.buffer[end + 4 : end + 4 + length])
        del self.buffer[: end + 4 + length]
        if self.waiter is not None and not self.waiter.done():
            self.waiter.set_result((int(head[9:12]), body))

    async def call(self, method: str, path: str, body: object = None, headers: str = "") -> tuple[int, bytes]:
        """Sends one request below /api/v1 and returns the status and body. `headers` contains complete header lines.

        Raises OSError, including ConnectionError, if the connection fails.
        """
        loop = asyncio.get_running_loop()
        # A request that was cancelled while connecting leaves a closed transport behind.
        if self.transport is None or self.transport.is_closing():
            await loop.create_connection(lambda: self, self.host, self.port)
        if self.transport is None:
            raise ConnectionError("the server closed the connection")
        raw = body if isinstance(body, bytes) else b"" if body is None else orjson.dumps(body)
        head = f"{method} /api/v1{path} HTTP/1.1\r\nHost: {self.host}\r\nContent-Length: {len(raw)}\r\n{headers}"
        kind = "Content-Type: application/json\r\n" if raw else ""
        self.waiter = loop.create_future()
        try:
            self.transport.write(f"{head}{kind}\r\n".encode() + raw)
        except RuntimeError as error:  # uvloop closed the transport while connecting, without reporting it as closing.
            self.transport = None
            raise ConnectionError("the connection was closed before it was used") from error
        try:
            return await self.waiter
        except asyncio.CancelledError:
            self.close()
            raise

    def close(self) -> None:
        if self.transport is not None:
            self.transport.abort()
            self.transport = None


class Pool:
    """A pool of connections to one server. Time spent waiting for a connection counts towards a request's latency."""

    def __init__(self, port: int, size: int, host: str = "127.0.0.1") -> None:
        self.idle = deque(Connection(host, port) for _ in range(size))
        self.all = list(self.idle)
        self.slots = asyncio.Semaphore(size)

    async def call(self, method: str, path: str, body: object = None) -> tuple[int, bytes]:
        async with self.slots:
            connection = self.idle.popleft()
            try:
                return await connection.call(method, path, body)
            finally:
                self.idle.append(connection)

    def close(self) -> None:
        for connection in self.all:
            connection.close()


async def events(port: int, path: str, host: str = "127.0.0.1") -> AsyncIterator[bytes]:
    """Yields the `data:` lines of a server-sent event stream below /api/v1."""
    reader, writer = await asyncio.open_connection(host, port, limit=1 << 24)
    try:
        writer.write(f"GET /api/v1{path} HTTP/1.1\r\nHost: {host}\r\nAccept: text/event-stream\r\n\r\n".encode())
        async for line in reader:
            if line.startswith(b"data:"):
                yield line[5:].strip()
    finally:
        writer.close()

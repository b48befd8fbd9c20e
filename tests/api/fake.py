"""Runs the complete HTTP API on loopback, backed by the fake node from fake_native.py."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, TypeVar

from taskquorum.common.protocol import API_BASE
from taskquorum_server._http import Limits, Server
from taskquorum_server.assembly import Assembly
from taskquorum_server.auth import access
from taskquorum_server.auth.authenticator import AccessControl, Authenticator
from taskquorum_server.http.disk import Disk
from taskquorum_server.http.problems import refuse
from taskquorum_server.http.tracing import Tracing
from taskquorum_server.metrics.exporter import Metrics
from taskquorum_server.node.node import Node

from . import contract
from .fake_native import FakeNative

ADMIN_TOKEN = "a" * 64
T = TypeVar("T")


class Clock:
    """The event loop's clock, plus an offset that tests can increase to skip ahead."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._time = loop.time
        self.ahead_s = 0.0

    def __call__(self) -> float:
        return self._time() + self.ahead_s

    def stop(self) -> None:
        """Stops the clock, so that only `ahead_s` moves it."""
        now = self._time()
        self._time = lambda: now


class FakeDisk(Disk):
    """A disk whose free share a test can set."""

    free = 1.0

    def free_share(self) -> float:
        return self.free


class Answer:
    """An HTTP response."""

    def __init__(self, status: int, headers: Mapping[str, str], body: bytes) -> None:
        self.status = status
        self.headers = headers
        self.body = body

    @property
    def json(self) -> Any:
        return json.loads(self.body)

    def __repr__(self) -> str:
        return f"{self.status} {self.body!r}"


def below_base(path: str) -> str:
    """Prefixes a path with the API base, unless it already has the prefix or is served from the root."""
    return path if path.startswith(("/api", "/healthz", "/readyz", "/metrics", "/openapi", "/docs", "/ui")) else API_BASE + path


class Api:
    """An HTTP client for the API under test, with access to the node and the components behind it."""

    def __init__(self, native: FakeNative, clock: Clock, port: int, node: Node, assembly: Assembly, disk: FakeDisk) -> None:
        self.native = native
        self.clock = clock
        self.port = port
        self.node = node
        self.assembly = assembly
        self.disk = disk
        self.token = ""
        self.tokens: dict[str, bytes] = {}

    def component(self, kind: type[T]) -> T:
        """Returns the component that handlers get for a parameter of this class."""
        found: T = self.assembly.app.components[kind]
        return found

    def guard(self) -> None:
        """Enables access control. Requests use the bootstrap admin token until the test sets `token`."""
        self.token = ADMIN_TOKEN
        self.component(AccessControl).authenticator = Authenticator(self._token, ADMIN_TOKEN, clock=self.clock)

    def _token(self, kind: str, tenant: str, name: str) -> tuple[int, bytes | None, int]:
        return (9, self.tokens[name], 1) if name in self.tokens else self.native.document(kind, tenant, name)

    def make_token(self, *scopes: str, tenant: str = "*", **more: Any) -> str:
        """Creates a token that the fake cluster accepts."""
        name, token = access.new_token()
        stored = {"hash": access.digest(token), "scopes": scopes, "tenant": tenant, "knows_log_scope": True, **more}
        self.tokens[name] = json.dumps(stored).encode()
        return token

    def revoke(self, token: str) -> None:
        del self.tokens[access.token_id(token) or ""]

    async def call(self, method: str, path: str, body: Any = None, **headers: str) -> Answer:
        """Sends a request on a new connection and validates the response against the OpenAPI document.

        `body` is encoded as JSON unless it is bytes. Paths such as `/tasks` are relative to the API base.
        """
        reader, writer = await self.open(method, path, body, **headers)
        try:
            async with asyncio.timeout(10):
                status, shown = await read_head(reader)
                size = 0 if method == "HEAD" or status == 304 else int(shown["content-length"])
                answer = Answer(status, shown, await reader.readexactly(size))
            target = below_base(path).partition("?")[0]
            assert not (wrong := list(contract.faults(method, target, status, shown["content-type"], answer.body))), wrong
            return answer
        finally:
            writer.close()

    async def open(
        self, method: str, path: str, body: Any = None, **headers: str
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Sends a request and returns the connection without reading the response."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        raw = b"" if body is None else body if isinstance(body, bytes) else json.dumps(body).encode()
        named = {name.replace("_", "-").lower(): value for name, value in headers.items()}
        if self.token:
            named.setdefault("authorization", f"Bearer {self.token}")
        if raw:
            named.setdefault("content-type", "application/json")
        lines = "".join(f"{name}: {value}\r\n" for name, value in named.items())
        first = f"{method} {below_base(path)} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(raw)}\r\n"
        writer.write(f"{first}{lines}\r\n".encode() + raw)
        return reader, writer


async def read_head(reader: asyncio.StreamReader) -> tuple[int, dict[str, str]]:
    """Reads the status and headers of a response."""
    head = (await reader.readuntil(b"\r\n\r\n")).decode()
    first, *lines = head.strip().split("\r\n")
    return int(first.split(" ")[1]), {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}


@asynccontextmanager
async def serve_api(native: Any = None) -> AsyncIterator[Api]:
    """Serves the API on a free port until the context exits.

    The API uses a fake node, unless `native` is a real node that has not been started yet.
    """
    loop = asyncio.get_running_loop()
    fake, clock = FakeNative(), Clock(loop)
    native = native or fake
    node = Node(native, loop, clock)
    fake.wake = lambda: loop.call_soon(node.on_notify)  # type: ignore[assignment,return-value]
    metrics = Metrics(native)
    disk = FakeDisk(Path())
    assembly = Assembly(node, loop, metrics, AccessControl(), disk, Tracing())
    app = assembly.app
    server = Server(app.admit, app.dispatch, refuse, loop.time, Limits())
    metrics.server = server
    if native is fake:
        fake.tell((7, "node-1", 1, True))
    listening = await loop.create_server(server.protocol, "127.0.0.1", 0)
    try:
        yield Api(native, clock, listening.sockets[0].getsockname()[1], node, assembly, disk)
    finally:
        listening.close()
        server.abort()

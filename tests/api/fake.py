"""The whole HTTP side over loopback, on the `Native` of fake_native.py."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

from taskquorum.common.protocol import API_BASE
from taskquorum_server._http import Limits, Server
from taskquorum_server.app import App
from taskquorum_server.auth import access
from taskquorum_server.auth.authenticator import Authenticator
from taskquorum_server.http.problems import refuse
from taskquorum_server.metrics import Metrics
from taskquorum_server.node.node import Node
from taskquorum_server.services import Services

from . import contract
from .fake_native import FakeNative

ADMIN_TOKEN = "a" * 64


class Clock:
    """The loop's time, which a test puts forward."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.ahead_s = 0.0

    def __call__(self) -> float:
        return self._loop.time() + self.ahead_s


class Answer:
    """What came back."""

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
    """A path as a request has it: most are written without their base."""
    return path if path.startswith(("/api", "/healthz", "/readyz", "/metrics", "/openapi", "/docs", "/ui")) else API_BASE + path


class Api:
    """The whole HTTP side over loopback, on a fake node."""

    def __init__(self, native: FakeNative, clock: Clock, port: int, node: Node, services: Services) -> None:
        self.native = native
        self.clock = clock
        self.port = port
        self.node = node
        self.services = services
        self.token = ""
        self.tokens: dict[str, bytes] = {}

    def guard(self) -> None:
        """Turns access control on; calls are the first administrator's until `token` is another."""
        self.token = ADMIN_TOKEN
        self.services.authenticator = Authenticator(self._token, ADMIN_TOKEN, clock=self.clock)

    def _token(self, kind: str, tenant: str, name: str) -> tuple[int, bytes | None, int]:
        return (9, self.tokens[name], 1) if name in self.tokens else self.native.document(kind, tenant, name)

    def make_token(self, *scopes: str, tenant: str = "*", **more: Any) -> str:
        """A token that the cluster has."""
        name, token = access.new_token()
        self.tokens[name] = json.dumps({"hash": access.digest(token), "scopes": scopes, "tenant": tenant, **more}).encode()
        return token

    def revoke(self, token: str) -> None:
        del self.tokens[access.token_id(token) or ""]

    async def call(self, method: str, path: str, body: Any = None, **headers: str) -> Answer:
        """One request on a connection of its own; `body` as JSON unless it is bytes. A path from `/tasks` on is
        below the base."""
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
        """Sends a request and leaves the answer to be read."""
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
    """Status and headers of an answer."""
    head = (await reader.readuntil(b"\r\n\r\n")).decode()
    first, *lines = head.strip().split("\r\n")
    return int(first.split(" ")[1]), {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}


@asynccontextmanager
async def serve_api(native: Any = None) -> AsyncIterator[Api]:
    """The API on a free port, ended on exit: of a fake node, or of a real one that is given before it starts."""
    loop = asyncio.get_running_loop()
    fake, clock = FakeNative(), Clock(loop)
    native = native or fake
    node = Node(native, loop, clock)
    fake.wake = lambda: loop.call_soon(node.on_notify)  # type: ignore[assignment,return-value]
    metrics = Metrics(native)
    services = Services(node, loop, metrics)
    app = App(services)
    server = Server(app.admit, app.dispatch, refuse, loop.time, Limits())
    metrics.server = server
    if native is fake:
        fake.tell((7, "node-1", 1, True))
    listening = await loop.create_server(server.protocol, "127.0.0.1", 0)
    try:
        yield Api(native, clock, listening.sockets[0].getsockname()[1], node, services)
    finally:
        listening.close()
        server.abort()

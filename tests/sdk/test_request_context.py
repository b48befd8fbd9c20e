"""Tests the settings that a request picks up implicitly: a proxy from the environment, and the caller's trace context."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from aiohttp import web

from taskquorum import AsyncClient, Client, ServerUnreachableError
from taskquorum.agent.worker.heartbeat import HeartbeatThread
from taskquorum.client.cluster_pin import ClusterPin
from taskquorum.client.transport import Credentials
from taskquorum.common.lease import Lease
from taskquorum_server.tools.certificates import init
from tests.support.ports import held_ports

from .test_link import answering


async def show_headers(request: web.Request) -> web.StreamResponse:
    return web.json_response({"headers": {name.lower(): value for name, value in request.headers.items()}, "lease_ms": 4_000})


@contextlib.asynccontextmanager
async def forward_proxy(target: str) -> AsyncIterator[tuple[str, list[str]]]:
    """Starts a proxy that forwards only to `target`. Yields its address and the first request head of each connection."""
    heads: list[str] = []

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heads.append((head := await reader.readuntil(b"\r\n\r\n")).decode())
        from_target, to_target = await asyncio.open_connection(*target.split(":"))
        if head.startswith(b"CONNECT"):
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        else:
            to_target.write(head)
        await asyncio.gather(copy(reader, to_target), copy(from_target, writer))

    with contextlib.closing(await asyncio.start_server(serve, "127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", heads


@pytest.fixture(autouse=True)
def no_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "https_proxy", "no_proxy", "taskquorum_proxy"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.upper(), raising=False)


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_requests_and_heartbeats_use_a_proxy_only_when_asked(
    scheme: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    init(tmp_path, ["node"], ["127.0.0.1"])
    tls, ca = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), str(tmp_path / "ca.pem")
    tls.load_cert_chain(tmp_path / "node.pem", tmp_path / "node.key")
    async with answering(show_headers, tls=tls if scheme == "https" else None) as target, forward_proxy(target) as (proxy, heads):
        url = f"{scheme}://{target}"

        async def count_proxied() -> int:
            heads.clear()
            async with AsyncClient(url, ca=ca) as client:
                await client.cluster_status()
            loop, replied = asyncio.get_running_loop(), asyncio.Event()
            beats = HeartbeatThread(
                [url], Credentials(ca=ca), "agent", 1, 60_000, Lease(), on_lost=print, on_unregistered=print,
                on_failure=print, on_reply=lambda _: loop.call_soon_threadsafe(replied.set), proxies=client.link.proxies,
                pin=ClusterPin(),
            )  # fmt: skip
            beats.start()
            await asyncio.wait_for(replied.wait(), 60)
            await asyncio.to_thread(beats.stop)
            assert all(target in head.splitlines()[0] and "Proxy-Authorization: Basic bWU6cEBzcw==" in head for head in heads)
            return len(heads)

        monkeypatch.setenv(f"{scheme.upper()}_PROXY", f"http://me:p%40ss@{proxy}")
        assert await count_proxied() == 0
        monkeypatch.setenv("TASKQUORUM_PROXY", "env")
        assert await count_proxied() >= 2
        monkeypatch.setenv("NO_PROXY", "127.0.0.1")
        assert await count_proxied() == 0
        monkeypatch.setenv("TASKQUORUM_PROXY", f"me:p%40ss@{proxy}")
        assert await count_proxied() >= 2


async def test_heartbeats_ignore_a_proxy_that_is_set_after_the_agent_has_started(monkeypatch: pytest.MonkeyPatch) -> None:
    async with answering(show_headers) as target, forward_proxy(target) as (proxy, heads):
        loop, replied = asyncio.get_running_loop(), asyncio.Event()
        beats = HeartbeatThread(
            [f"http://{target}"], Credentials(), "agent", 1, 60_000, Lease(), on_lost=print, on_unregistered=print,
            on_failure=print, on_reply=lambda _: loop.call_soon_threadsafe(replied.set), proxies={f"http://{target}": None},
            pin=ClusterPin(),
        )  # fmt: skip
        monkeypatch.setenv("TASKQUORUM_PROXY", proxy)
        beats.start()
        await asyncio.wait_for(replied.wait(), 60)
        await asyncio.to_thread(beats.stop)
        assert heads == []


@pytest.mark.usefixtures("three_tries")
async def test_errors_say_how_to_use_a_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    with held_ports(2) as [port, proxy_port]:
        monkeypatch.setenv("HTTPS_PROXY", f"http://127.0.0.1:{proxy_port}")
        async with AsyncClient(f"https://127.0.0.1:{port}") as client:
            with pytest.raises(ServerUnreachableError, match="set TASKQUORUM_PROXY=env"):
                await client.cluster_status()
    monkeypatch.setenv("TASKQUORUM_PROXY", "socks5://me:secret@127.0.0.1:1080")
    with pytest.raises(ValueError, match=r"http://HOST:PORT, got socks5://127\.0\.0\.1:1080"):
        AsyncClient()


async def test_the_user_and_password_of_a_url_are_sent() -> None:
    async with answering(show_headers) as address, AsyncClient(f"http://me:p%40ss@{address}") as client:
        assert (await client.cluster_status())["headers"]["authorization"] == "Basic bWU6cEBzcw=="


async def test_the_active_span_is_sent_as_traceparent() -> None:
    trace = pytest.importorskip("opentelemetry.trace")
    span = trace.NonRecordingSpan(trace.SpanContext(0xABC, 0xDE, False, trace.TraceFlags(1), trace.TraceState([("a", "b")])))

    def call_twice(url: str) -> list[dict[str, str]]:
        with Client(url) as client:
            with trace.use_span(span):
                inside = client.cluster_status()["headers"]
            return [inside, client.cluster_status()["headers"]]

    async with answering(show_headers) as address:
        inside, outside = await asyncio.to_thread(call_twice, f"http://{address}")
    assert (inside["traceparent"], inside["tracestate"]) == (f"00-{0xABC:032x}-{0xDE:016x}-01", "a=b")
    assert "traceparent" not in outside

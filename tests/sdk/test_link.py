"""How a client finds a server that answers, and what it says when none does."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp import web

from taskquorum import AsyncClient, ServerUnreachableError, Task
from taskquorum.errors import StorageFullError
from taskquorum_server.tools.certificates import init

from .fake import fake_servers, problem

Answering = Callable[[web.Request], Awaitable[web.StreamResponse]]


@asynccontextmanager
async def answering(answer: Answering, host: str = "127.0.0.1", tls: ssl.SSLContext | None = None) -> AsyncIterator[str]:
    """A server with one answer to all."""
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", answer)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, host, 0, ssl_context=tls).start()
    try:
        yield f"{host if ':' not in host else f'[{host}]'}:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


async def full(request: web.Request) -> web.StreamResponse:
    response = problem(507, "disk_full")
    response.headers["Retry-After"] = "30"
    return response


async def echo(request: web.Request) -> web.StreamResponse:
    return web.json_response({"path": request.path})


async def test_a_full_disk_sends_the_client_to_the_next_server() -> None:
    async with (
        answering(full) as one,
        fake_servers() as (cluster, [other]),
        AsyncClient(f"http://{one},{other.url}") as client,
        asyncio.timeout(5),
    ):
        submitted = await client.submit(Task("echo"))
        assert list(cluster.tasks) == [submitted.id]


async def test_full_disks_everywhere_are_said_at_once() -> None:
    async with (
        answering(full) as one,
        answering(full) as other,
        AsyncClient(f"http://{one},http://{other}") as client,
        asyncio.timeout(5),
    ):
        with pytest.raises(StorageFullError):
            await client.submit(Task("echo"))


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
async def test_the_api_may_lie_below_a_path(host: str) -> None:
    async with answering(echo, host) as address, AsyncClient(f"http://{address}/taskquorum/") as client:
        assert (await client.cluster_status())["path"] == "/taskquorum/api/v1/cluster/status"


async def test_what_is_configured_wrong_is_named(tmp_path: Path) -> None:
    init(tmp_path / "certs", ["a"])
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(tmp_path / "certs/a.pem", tmp_path / "certs/a.key")
    async with answering(echo, tls=tls) as secure, answering(echo) as plain, asyncio.timeout(20):
        for url, ca, hint in (
            (f"http://{secure}", None, f"write https://{secure}"),
            (f"https://{plain}", None, f"write http://{plain}"),
            (f"https://{secure}", None, "TASKQUORUM_CA"),
        ):
            async with AsyncClient(url, timeout_s=0.5, ca=ca) as client:
                with pytest.raises(ServerUnreachableError, match=hint):
                    await client.cluster_status()
        async with AsyncClient(f"https://{secure}", ca=str(tmp_path / "none.pem")) as client:
            with pytest.raises(FileNotFoundError, match=r"none\.pem.*--ca"):
                await client.cluster_status()


async def test_a_redirect_is_not_taken_for_an_answer() -> None:
    async def redirect(request: web.Request) -> web.StreamResponse:
        raise web.HTTPPermanentRedirect("https://elsewhere.example/")

    async with answering(redirect) as address, AsyncClient(f"http://{address}") as client:
        with pytest.raises(ServerUnreachableError, match="elsewhere"):
            await client.cluster_status()

"""An HTTP proxy in front of one node, which a test can make fail as real proxies do."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

import aiohttp
from aiohttp import web

from tests.support.proxy import LoopbackProxy

BODY_BYTES_MAX = 64 << 20
_OF_ONE_CONNECTION = {"connection", "content-length", "transfer-encoding", "keep-alive"}


class Fault(NamedTuple):
    """The proxy responds with an HTML page of this status."""

    status: int
    forwards: bool = False
    """If true, the request is still forwarded to the node, so only the response is lost."""


class Failure(NamedTuple):
    """A request that the proxy or the node has rejected."""

    path: str
    status: int
    at: float


class HttpProxy:
    """An HTTP proxy whose `fault` callback gets each request's path and body, and returns a `Fault` or None to forward it."""

    def __init__(self, upstream: str) -> None:
        self.url = ""
        self.fault: Callable[[str, bytes], Fault | None] = lambda path, body: None
        self.failures: list[Failure] = []
        self._upstream = upstream

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        """Listens on loopback, in a thread of its own."""
        with contextlib.closing(LoopbackProxy("http-proxy")) as thread:
            resources = asyncio.run_coroutine_threadsafe(self._start(), thread.loop).result(30)
            try:
                yield
            finally:
                asyncio.run_coroutine_threadsafe(resources.aclose(), thread.loop).result(30)

    async def _start(self) -> contextlib.AsyncExitStack:
        resources = contextlib.AsyncExitStack()
        self._session = await resources.enter_async_context(aiohttp.ClientSession(auto_decompress=False))
        app = web.Application(client_max_size=BODY_BYTES_MAX)
        app.router.add_route("*", "/{path:.*}", self._handle)
        runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1, access_log=None)
        await runner.setup()
        resources.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        self.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
        return resources

    async def _handle(self, request: web.Request) -> web.StreamResponse:
        body = await request.read()
        fault = self.fault(request.path, body)
        if fault is not None and not fault.forwards:
            return self._page(request, fault.status)
        response = web.StreamResponse()
        url = self._upstream + request.path_qs
        try:
            async with self._session.request(request.method, url, data=body or None, headers=request.headers) as upstream:
                if fault is not None:
                    return self._page(request, fault.status)
                if upstream.status >= 400:
                    self.failures.append(Failure(request.path, upstream.status, time.monotonic()))
                response.set_status(upstream.status)
                response.headers.update(item for item in upstream.headers.items() if item[0].lower() not in _OF_ONE_CONNECTION)
                await response.prepare(request)
                async for chunk in upstream.content.iter_any():
                    await response.write(chunk)
        except aiohttp.ClientError, OSError:
            if not response.prepared:
                return self._page(request, 502)
            if request.transport is not None:
                request.transport.abort()  # An interrupted response must not look complete.
        return response

    def _page(self, request: web.Request, status: int) -> web.Response:
        self.failures.append(Failure(request.path, status, time.monotonic()))
        return web.Response(status=status, text="<html><body>We will be back soon.</body></html>", content_type="text/html")

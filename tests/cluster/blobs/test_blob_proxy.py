"""Uploads through a proxy that limits the size of requests or fails for a while."""

import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from taskquorum import AsyncClient, ProblemError, ServerUnreachableError
from taskquorum.client.blob_transfer import BlobTransfer
from taskquorum.common.json_values import decode
from taskquorum.common.offloading import load, offload
from tests.support.cluster import Cluster

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def node() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


@dataclass
class Proxy:
    """A proxy that forwards requests, but returns its own error page for large bodies and after `parts_left` upload parts."""

    url: str = ""
    body_bytes_max: int = 1 << 20
    parts_left: int = 1_000
    failing_status: int = 502
    passed: list[int] = field(default_factory=list)
    refused: list[int] = field(default_factory=list)


@asynccontextmanager
async def proxy_for(node: Cluster) -> AsyncIterator[Proxy]:
    state = Proxy()

    async def handle(request: web.Request) -> web.Response:
        body = await request.read()
        if len(body) > state.body_bytes_max:
            state.refused.append(len(body))
            return web.Response(status=413, text="<html>Request Entity Too Large</html>")
        if not state.parts_left:
            return web.Response(status=state.failing_status, text="<html>Back soon</html>")
        if request.method == "PUT":
            state.parts_left -= 1
            state.passed.append(len(body))
        async with session.request(request.method, node.servers + request.path_qs, data=body, headers=request.headers) as got:
            return web.Response(status=got.status, body=await got.read(), content_type=got.content_type)

    app = web.Application(client_max_size=8 << 20)
    app.router.add_route("*", "/{path:.*}", handle)
    async with aiohttp.ClientSession() as session, TestServer(app) as server:
        state.url = str(server.make_url(""))
        yield state


@pytest.fixture
async def proxy(node: Cluster) -> AsyncIterator[Proxy]:
    async with proxy_for(node) as state:
        yield state


async def test_parts_are_halved_until_the_proxy_accepts_them_and_stay_that_small(proxy: Proxy) -> None:
    async with AsyncClient(proxy.url) as client:
        for content in (os.urandom(5 << 20), os.urandom(3 << 20)):
            assert await client.read_blob(await client.upload_blob(content)) == content
    assert (proxy.refused, proxy.passed) == ([4 << 20, 2 << 20], [1 << 20] * 8)


async def test_the_error_names_a_proxy_that_refuses_even_the_smallest_part(proxy: Proxy) -> None:
    proxy.body_bytes_max = 1_000
    async with AsyncClient(proxy.url) as client:
        with pytest.raises(ProblemError, match=r"413 proxy_too_large: a proxy or load balancer .* client_max_body_size"):
            await client.upload_blob(os.urandom(100_000))


@pytest.mark.parametrize("status", [200, 404, 408, 429, 500, 502, 503, 507])
@pytest.mark.slow_cases
async def test_an_interrupted_offload_can_be_retried_and_sends_nothing_twice(node: Cluster, proxy: Proxy, status: int) -> None:
    """The retry uses a second proxy, because a request that the client has given up on may still be waiting at the first."""
    raw = b'"%b"' % os.urandom(1_500_000).hex().encode()
    proxy.parts_left, proxy.failing_status = 1, status
    async with AsyncClient(proxy.url, timeout_s=2) as client:
        blobs, before = BlobTransfer(client.link, None), len((await client.blobs()).items)
        with pytest.raises((ServerUnreachableError, ProblemError)) as caught:
            await offload(blobs, raw, "step")
        assert isinstance(caught.value, ServerUnreachableError) or caught.value.status >= 500
    async with proxy_for(node) as working, AsyncClient(working.url) as client:
        blobs = BlobTransfer(client.link, None)
        reference = await offload(blobs, raw, "step")
        assert await offload(blobs, raw, "step") == reference
        assert await load(blobs, decode(reference)) == decode(raw)
        assert (sum(proxy.passed + working.passed), len((await client.blobs()).items)) == (len(raw), before + 1)

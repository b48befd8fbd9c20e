"""Waits and streams leave a frozen node, and stay on one that is only quiet."""

import asyncio
import time

import pytest
from aiohttp import web

from taskquorum import AsyncClient
from taskquorum.client import liveness

from .test_link import answering

END = 'id: 2\ndata: {"type": "end"}\n\n'


@pytest.fixture(autouse=True)
def short_ticks(monkeypatch):
    monkeypatch.setattr(liveness, "TICK_S", 0.02)


async def frozen(request):
    await asyncio.sleep(60)


async def finished(request):
    if request.path.endswith("/follow"):
        return web.Response(text=END, content_type="text/event-stream")
    return web.json_response({"status": "cancelled"})


async def types_of(client):
    return [event.type async for event in client.follow("task")]


async def test_a_new_client_leaves_a_frozen_node():
    async with (
        answering(frozen) as first,
        answering(finished) as second,
        asyncio.timeout(30),
        AsyncClient(f"http://{first},http://{second}") as client,
    ):
        task, types = await asyncio.gather(client.wait("task"), types_of(client))
    assert task.status == "cancelled"
    assert types == ["end"]


async def test_an_open_stream_leaves_a_node_that_freezes():
    async def freezing(request):
        if request.path.endswith("/follow"):
            response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
            await response.prepare(request)
            await response.write(b'id: 1\ndata: {"type": "running"}\n\n')
        await frozen(request)

    async with (
        answering(freezing) as first,
        answering(finished) as second,
        asyncio.timeout(30),
        AsyncClient(f"http://{first},http://{second}") as client,
    ):
        assert await types_of(client) == ["running", "end"]


async def test_a_wait_stays_despite_rejected_probes_and_a_blocked_event_loop():
    probes = asyncio.Queue()

    async def quiet(request):
        if request.path.endswith("/healthz"):
            time.sleep(liveness.TICK_S * liveness.FROZEN_TICKS)
            probes.put_nowait(request)
            return web.Response(status=404)
        for _ in range(3):
            await probes.get()
        return web.json_response({"status": "failed"})

    async with (
        answering(quiet) as first,
        answering(finished) as second,
        asyncio.timeout(30),
        AsyncClient(f"http://{first},http://{second}") as client,
    ):
        assert (await client.wait("task")).status == "failed"


@pytest.mark.parametrize(("method", "addresses"), [("GET", 1), ("POST", 2)])
async def test_a_single_address_and_an_unsafe_request_are_left_alone(method, addresses):
    seen = []

    async def slow(request):
        seen.append(request.method)
        await asyncio.sleep(2 * liveness.TICK_S * liveness.FROZEN_TICKS)
        return web.json_response({})

    async with (
        answering(slow) as first,
        answering(slow) as second,
        AsyncClient([f"http://{first}", f"http://{second}"][:addresses]) as client,
    ):
        await client.link.call(method, "/slow", wait_ms=30_000)
    assert seen == [method]

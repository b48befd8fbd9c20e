"""A fake lock server. Each lock has one holder and a queue, and a waiter leaves the queue when its connection closes."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from typing import Any, TypeVar

from aiohttp import web

from taskquorum.client.lock_hold import OWNER
from tests.support.waiting import TIMEOUT_S

T = TypeVar("T")


class FakeLocks:
    def __init__(self) -> None:
        self.holders: dict[str, dict[str, Any]] = {}
        self.queue: dict[str, list[str]] = {}
        self.ttl_ms: dict[str, int | None] = {}
        self.revision = 0
        self.changed = asyncio.Condition()
        self.granted: Callable[[], object] = lambda: None
        """Called just before a response that grants a lock is sent."""
        self.renews = True
        """If false, renewal requests never get a response."""

    async def until(self, condition: Any) -> None:
        async with asyncio.timeout(TIMEOUT_S), self.changed:
            await self.changed.wait_for(condition)

    async def tell(self) -> None:
        async with self.changed:
            self.changed.notify_all()

    async def acquire(self, request: web.Request) -> web.StreamResponse:
        name, body = request.match_info["name"], await request.json()
        who = {part: body[part] for part in OWNER if part in body}
        owner, queue = str(who), self.queue.setdefault(name, [])
        if owner not in queue:
            queue.append(owner)
        await self.tell()
        free = lambda: who.items() <= self.holders.get(name, who).items() and queue[0] == owner  # noqa: E731
        try:
            async with asyncio.timeout(body["wait_ms"] / 1000 + 0.001), self.changed:
                await self.changed.wait_for(free)
        except TimeoutError:
            return web.json_response({"code": "lock_held", "detail": "held"}, status=409)
        finally:
            queue.remove(owner)
        if name not in self.holders:
            self.revision += 1
            self.holders[name] = {**who, "token": self.revision}
        await self.tell()
        self.ttl_ms[name] = body.get("ttl_ms")
        shown = {"token": self.holders[name]["token"], "expires_in_ms": self.ttl_ms[name], "revision": self.revision}
        self.granted()
        return web.json_response(shown)

    async def release(self, request: web.Request) -> web.StreamResponse:
        name, body = request.match_info["name"], await request.json()
        if self.holders.get(name, {}).get("token") != body["token"]:
            return web.json_response({"code": "stale_token", "detail": "gone"}, status=409)
        del self.holders[name]
        await self.tell()
        return web.json_response({"token": body["token"], "revision": self.revision})

    async def renew(self, request: web.Request) -> web.StreamResponse:
        name, body = request.match_info["name"], await request.json()
        if not self.renews:
            await asyncio.Event().wait()
        if self.holders.get(name, {}).get("token") != body["token"]:
            return web.json_response({"code": "stale_token", "detail": "gone"}, status=409)
        return web.json_response({"token": body["token"], "expires_in_ms": self.ttl_ms[name], "revision": self.revision})

    async def show(self, request: web.Request) -> web.StreamResponse:
        name = request.match_info["name"]
        holders = [self.holders[name]] if name in self.holders else []
        return web.json_response({"name": name, "holders": holders, "queue": self.queue.get(name, [])})


@asynccontextmanager
async def fake_locks() -> AsyncIterator[tuple[FakeLocks, str]]:
    locks, app, path = FakeLocks(), web.Application(), "/api/v1/locks/{name}"
    app.router.add_get(path, locks.show)
    for verb in (locks.acquire, locks.renew, locks.release):
        app.router.add_post(f"{path}/{verb.__name__}", verb)
    # Cancel a handler when its client disconnects, so that the client leaves the queue.
    runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        yield locks, f"http://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


@contextmanager
def in_a_thread(serving: AbstractAsyncContextManager[T]) -> Iterator[T]:
    """Runs a server on a background thread, for tests that make blocking calls."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    try:
        yield asyncio.run_coroutine_threadsafe(serving.__aenter__(), loop).result(10)
    finally:
        asyncio.run_coroutine_threadsafe(serving.__aexit__(None, None, None), loop).result(10)
        loop.call_soon_threadsafe(loop.stop)
        thread.join(10)
        loop.close()

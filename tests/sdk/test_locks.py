"""Tests holding, renewing and losing a lock, and the `Fence` that rejects stale tokens."""

from __future__ import annotations

import asyncio
import errno
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import web

from taskquorum import (
    AsyncClient,
    Client,
    Fence,
    LockLost,
    StaleToken,
)
from taskquorum.client import fencing_token, lock_hold, locks
from taskquorum.client.transport import Link

TTL = 6.0
EXPIRES_IN_MS = 4_200
"""A lock is renewed when two thirds of its TTL are left. With this lifetime, a renewal is due soon but the expiry is far off."""


class LockServer:
    """A fake server with one lock that is always free. If `lost` is set, it rejects renewals and releases as stale."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, dict[str, Any]]] = []
        self.lost = False
        self.endless = False
        self.renewed = asyncio.Event()

    async def answer(self, request: web.Request) -> web.StreamResponse:
        verb, body = request.match_info["verb"], await request.json()
        self.calls.append((verb, body))
        if verb == "renew":
            self.renewed.set()
        if self.lost and verb != "acquire":
            return web.json_response({"code": "stale_token", "detail": "gone"}, status=409)
        return web.json_response({"token": 7, "expires_in_ms": None if self.endless else EXPIRES_IN_MS, "revision": 7})

    def verbs(self) -> set[str]:
        return {verb for verb, _ in self.calls}


@asynccontextmanager
async def lock_server() -> AsyncIterator[tuple[LockServer, str]]:
    server = LockServer()
    app = web.Application()
    app.router.add_post("/api/v1/locks/door/{verb}", server.answer)
    runner = web.AppRunner(app)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    try:
        yield server, f"http://127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


@contextmanager
def in_a_thread[T](serving: AbstractAsyncContextManager[T]) -> Iterator[T]:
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


async def test_a_lock_is_renewed_while_the_block_runs_and_released_after_it() -> None:
    async with lock_server() as (server, url), AsyncClient(url) as client:
        async with client.lock("door", ttl=TTL) as lock:
            assert lock.token == 7
            server.renewed.clear()  # A slow acquire renews the lock before the block starts.
            async with asyncio.timeout(10):
                await server.renewed.wait()
            lock.check()
        assert server.calls[0][0] == "acquire"
        assert server.calls[-1][0] == "release"
        owner = server.calls[0][1]["owner"]
        assert server.calls[-1][1] == {"token": 7, "owner": owner}


async def test_a_lost_lock_interrupts_an_async_block() -> None:
    """When the cluster rejects the token, the `await` inside the block is interrupted and LockLost is raised."""
    async with lock_server() as (server, url), AsyncClient(url) as client:
        with pytest.raises(LockLost):
            async with client.lock("door", ttl=TTL):
                server.lost = True
                await asyncio.wait_for(asyncio.Event().wait(), 10)
        task = asyncio.current_task()
        assert task is not None
        assert task.cancelling() == 0
        assert "release" not in server.verbs()


async def test_a_lock_is_still_renewed_after_an_unexpected_error(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail_once(*_: Any, **__: Any) -> None:
        monkeypatch.undo()
        raise RuntimeError("broken")

    async with lock_server() as (server, url), AsyncClient(url) as client, client.lock("door", ttl=TTL) as lock:
        server.renewed.clear()
        monkeypatch.setattr(Link, "call", fail_once)
        await asyncio.wait_for(server.renewed.wait(), 10)
        lock.check()


async def test_the_loss_of_a_lock_held_by_an_attempt_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """The lock has no TTL, but the client still checks it periodically and raises LockLost when the token is rejected."""
    monkeypatch.setattr(lock_hold, "ATTEMPT_CHECK_S", 0.05)
    async with lock_server() as (server, url):
        server.endless, link = True, Link(url)
        hold = locks.Hold(link, "door", {"task_id": "t", "epoch": 1}, tenant=None, ttl_s=None, timeout_s=None)
        with pytest.raises(LockLost):
            async with locks.Lock(hold):
                server.lost = True
                await asyncio.wait_for(asyncio.Event().wait(), 10)
        await link.close()


async def test_losing_a_lock_does_not_hide_an_error_raised_in_its_block() -> None:
    async with lock_server() as (server, url), AsyncClient(url) as client:
        with pytest.raises(ValueError, match="mine"):
            async with client.lock("door", ttl=TTL):
                server.lost = True
                raise ValueError("mine")


def test_a_synchronous_block_raises_lock_lost_from_check_and_on_exit() -> None:
    with in_a_thread(lock_server()) as (server, url), Client(url) as client:
        lost = threading.Event()
        with pytest.raises(LockLost), client.lock("door", ttl=TTL) as lock:
            lock.when_lost(lost.set)
            server.lost = True
            assert lost.wait(10)
            with pytest.raises(LockLost):
                lock.check()
        server.lost = False
        with client.lock("door", ttl=TTL) as lock:
            lock.check()


def test_a_callback_that_is_registered_after_the_loss_is_still_called() -> None:
    with in_a_thread(lock_server()) as (server, url), Client(url) as client:
        early, late, lock = threading.Event(), threading.Event(), client.lock("door", ttl=TTL)
        lock.when_lost(early.set)
        with pytest.raises(LockLost), lock:
            server.lost = True
            assert early.wait(10)
            lock.when_lost(late.set)
            assert late.wait(10)


def test_a_fence_rejects_the_token_of_an_earlier_holder(tmp_path: Path) -> None:
    for path in (None, tmp_path / "fence"):
        fence = Fence(path)
        fence.check(5)
        with fence.guard(5):
            pass
        fence.check(9)
        with pytest.raises(StaleToken) as refused, fence.guard(8):
            pytest.fail("an old token was admitted")
        assert (refused.value.token, refused.value.highest, fence.highest) == (8, 9, 9)
        fence.close()
    again = Fence(tmp_path / "fence")
    with pytest.raises(StaleToken):
        again.check(8)
    again.close()


def test_a_fence_admits_one_effect_at_a_time(tmp_path: Path) -> None:
    """Two fences share a file, as two processes would. The newer token waits until the older token's effect has finished."""
    one, other = Fence(tmp_path / "fence"), Fence(tmp_path / "fence")
    order: list[str] = []
    with one.guard(3):
        thread = threading.Thread(target=lambda: (other.check(4), order.append("newer")))
        thread.start()
        order.append("older")
    thread.join(10)
    assert order == ["older", "newer"]
    with pytest.raises(StaleToken):
        one.check(3)


def test_a_forked_child_does_not_share_the_lock_of_a_fence(tmp_path: Path) -> None:
    program = """
import os, pathlib, taskquorum
fence, count = taskquorum.Fence("fence"), pathlib.Path("count")
count.write_text("0")
child = os.fork()
for _ in range(300):
    with fence.guard(1):
        count.write_text(str(int(count.read_text()) + 1))
if child:
    os.waitpid(child, 0)
"""
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True, timeout=60)
    assert (tmp_path / "count").read_text() == "600"


def test_on_windows_a_fence_retries_when_the_file_lock_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[str] = []

    def locking(file: int, mode: str, size: int) -> None:
        calls.append(mode)
        if len(calls) == 1:
            raise OSError(errno.EDEADLK, "ten seconds have passed")

    monkeypatch.setitem(sys.modules, "msvcrt", SimpleNamespace(locking=locking, LK_LOCK="lock", LK_UNLCK="unlock"))
    monkeypatch.setattr(fencing_token, "_file_lock", fencing_token._windows_lock)
    fence = Fence(tmp_path / "fence")
    with fence.guard(1):
        calls.append("effect")
    fence.close()
    assert calls == ["lock", "lock", "effect", "unlock"]

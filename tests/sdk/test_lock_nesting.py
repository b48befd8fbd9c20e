"""Tests which enclosing locks a request names, and deadlocks among callers that share `Lock` objects."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from taskquorum import AsyncClient, Client, ConflictError
from taskquorum.client.locks import Lock

from .test_locks import in_a_thread


@pytest.fixture(autouse=True)
def early_deadlocks(monkeypatch):
    monkeypatch.setattr("taskquorum.client.lock_hold.DEADLOCK_AFTER_S", 0)


class Server:
    """Grants every lock. `enclosing` maps a lock to the locks whose owners its request named, if it had that field."""

    def __init__(self) -> None:
        self.url = ""
        self.enclosing: dict[str, list[str]] = {}
        self._locks_by_owner: dict[str, str] = {}

    async def _respond(self, request: web.Request) -> web.Response:
        body = await request.json()
        name = request.match_info["name"]
        if "enclosing_owners" in body and body["enclosing_owners"] != [body["owner"]]:
            self.enclosing[name] = [self._locks_by_owner[owner] for owner in body["enclosing_owners"]]
        self._locks_by_owner[body["owner"]] = name
        return web.json_response({"token": 7, "expires_in_ms": 30_000, "revision": 7})

    @contextlib.asynccontextmanager
    async def serving(self) -> AsyncIterator[Server]:
        app = web.Application()
        app.router.add_post("/api/v1/locks/{name}/{verb}", self._respond)
        async with TestServer(app) as site:
            self.url = f"http://127.0.0.1:{site.port}"
            yield self


@pytest.fixture
def server() -> Iterator[Server]:
    with in_a_thread(Server().serving()) as server:
        yield server


def visit(lock: Lock) -> None:
    with lock:
        lock.check()


async def visit_async(lock: Lock) -> None:
    async with lock:
        lock.check()


def test_a_request_names_the_generated_owners_of_open_blocks_across_clients(server: Server) -> None:
    with Client(server.url) as client, Client(server.url) as other:
        with client.lock("named", owner="me"), client.lock("a") as outer:
            visit(outer)
            visit(other.lock("b"))
            visit(other.lock("c"))
            visit(other.lock("timed", timeout_s=10))
        visit(client.lock("after"))
    assert server.enclosing == {"b": ["a"], "c": ["a"]}


def test_a_request_names_at_most_the_16_innermost_blocks(server: Server) -> None:
    def nest(depth: int) -> None:
        with client.lock(str(depth)):
            if depth < 20:
                nest(depth + 1)

    with Client(server.url) as client:
        nest(0)
    assert server.enclosing["20"] == [str(depth) for depth in range(4, 20)]


async def test_child_tasks_and_threads_do_not_inherit_blocks(server: Server) -> None:
    with Client(server.url) as blocking:
        async with AsyncClient(server.url) as client, client.lock("a"):
            await asyncio.create_task(visit_async(client.lock("task")))
            await asyncio.to_thread(visit, blocking.lock("thread"))
            await visit_async(client.lock("own"))
    assert server.enclosing == {"own": ["a"]}


async def test_locks_that_were_entered_by_hand_do_not_count(server: Server) -> None:
    with Client(server.url) as blocking:
        async with AsyncClient(server.url) as client, contextlib.AsyncExitStack() as stack:
            stack.push(blocking.lock("a").__enter__())
            stack.enter_context(blocking.lock("b"))
            stack.push_async_exit(await client.lock("c").__aenter__())
            await stack.enter_async_context(client.lock("d"))
            await visit_async(client.lock("e"))
    assert server.enclosing == {}


async def test_a_pools_thread_does_not_keep_the_block_of_an_earlier_job(server: Server) -> None:
    """Web frameworks run a dependency that yields in this way."""

    def dependency() -> Iterator[None]:
        with client.lock("a"):
            yield

    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    with Client(server.url) as client, contextlib.closing(dependency()) as paused:
        await asyncio.to_thread(next, paused)
        await asyncio.to_thread(visit, client.lock("b"))
    assert server.enclosing == {}


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize(("timeout_s", "code"), [(None, "deadlock"), (1, "lock_held")])
def test_one_thread_fails_in_a_cycle_of_shared_lock_objects(server: Server, count: int, timeout_s: int | None, code: str) -> None:
    all_hold = threading.Barrier(count)

    def transfer(number: int) -> str:
        try:
            with locks[number]:
                all_hold.wait(10)
                visit(locks[number - 1])
        except ConflictError as error:
            return error.code
        return "done"

    with ThreadPoolExecutor(count) as threads, Client(server.url) as client:
        locks = [client.lock("0", timeout_s=timeout_s), *(client.lock(str(number)) for number in range(1, count))]
        outcomes = list(threads.map(transfer, range(count), timeout=20))
    assert [outcome for outcome in outcomes if outcome != "done"] == [code]

"""A client's waits use a limited number of connections, and block neither each other nor other calls."""

import asyncio
import uuid

import pytest

from taskquorum import AsyncClient, ServerUnreachableError, Task
from taskquorum.client import long_polls, merging, transport
from taskquorum.errors import ConflictError

pytestmark = pytest.mark.cluster
SHARED_NODES = 1


@pytest.fixture(autouse=True)
def few_connections(monkeypatch):
    monkeypatch.setattr(transport, "CONNECTIONS_MAX", 4)
    monkeypatch.setattr(transport, "POLL_CONNECTIONS_MAX", 40)
    monkeypatch.setattr(long_polls, "HELD_MAX", 16)
    monkeypatch.setattr(merging, "SPARSE_REQUESTS_MAX", 4)


@pytest.mark.parametrize("kind", ["plain", "traced", "until", "many"])
async def test_waits_that_begin_one_by_one_block_nothing(shared, monkeypatch, kind):
    if kind == "traced":
        monkeypatch.setattr(merging, "trace_headers", lambda: {"traceparent": "any"})

    async def wait(task_id):
        if kind == "many":
            return (await client.wait_many([task_id]))[0]
        return await client.wait(task_id, until="running" if kind == "until" else None)

    async with asyncio.timeout(40):
        async with AsyncClient(shared.servers) as client:
            waits = {}
            for _ in range(100):
                task = await client.submit(Task("nobody"))
                waits[task.id] = asyncio.create_task(wait(task.id))
            for task_id in list(waits)[::33]:
                await client.cancel(task_id)
                assert (await waits.pop(task_id)).id == task_id
            assert not any(waiting.done() for waiting in waits.values())
        errors = await asyncio.gather(*waits.values(), return_exceptions=True)
    assert {type(error) for error in errors} == {ServerUnreachableError}


async def test_locks_are_acquired_when_no_request_can_stay_open(shared, monkeypatch):
    monkeypatch.setattr(long_polls, "HELD_MAX", 0)
    name = str(uuid.uuid4())
    async with AsyncClient(shared.servers) as client, asyncio.timeout(40):
        await client.acquire_lock(name, "first", ttl=1, wait_ms=30_000)
        await client.acquire_lock(name, "second", ttl=1, wait_ms=30_000)
        async with client.lock(name):
            with pytest.raises(ConflictError):
                await client.acquire_lock(name, "third", wait_ms=100)


CALLS_THAT_WAIT = {
    "wait": lambda client, name: client.wait(name),
    "wait_many": lambda client, name: client.wait_many([name]),
    "submit": lambda client, name: client.submit(Task("nobody"), wait=True),
    "submit_many": lambda client, name: client.submit_many([Task("nobody")], wait=True),
    "acquire_lock": lambda client, name: client.acquire_lock(name, "second", wait_ms=60_000),
    "lock": lambda client, name: client.lock(name).__aenter__(),
    "wait_for_session": lambda client, name: client.wait_for_session(name, after=0, wait_s=60),
}


@pytest.mark.parametrize("call", CALLS_THAT_WAIT)
async def test_a_call_ends_if_the_client_is_closed_as_a_response_arrives(shared, monkeypatch, call):
    monkeypatch.setattr(long_polls, "HELD_MAX", 0)
    closings = []
    async with AsyncClient(shared.servers) as client, asyncio.timeout(20):
        name = (await client.submit(Task("nobody"))).id
        await client.acquire_lock(name, "first", ttl=60)

        def close_once(server):
            if not closings:
                closings.append(asyncio.create_task(client.close(), eager_start=True))

        monkeypatch.setattr(client.link, "_note_response", close_once)
        with pytest.raises(ServerUnreachableError):
            await CALLS_THAT_WAIT[call](client, name)
        await closings[0]


async def test_merged_submits_do_not_begin_to_wait_on_a_closed_client(shared, monkeypatch):
    monkeypatch.setattr(merging, "CALLS_MIN", 1)
    async with AsyncClient(shared.servers) as client, asyncio.timeout(20):
        send = client._merging._send_submits

        async def send_and_close(calls):
            await send(calls)
            await client.close()

        monkeypatch.setattr(client._merging, "_send_submits", send_and_close)
        with pytest.raises(ServerUnreachableError, match="closed"):
            await client.submit(Task("nobody"), wait=True)

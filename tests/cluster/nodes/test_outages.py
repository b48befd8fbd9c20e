"""Tests that calls without a time limit survive an outage longer than every timeout, and that other calls fail promptly."""

import asyncio
import logging
import signal
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from taskquorum import Agent, AsyncClient, Context, ServerUnreachableError, Task
from taskquorum.agent.worker import loop
from taskquorum.client import transport
from tests.support.cluster import Cluster
from tests.support.http_proxy import Fault, HttpProxy
from tests.support.ports import held_ports

pytestmark = pytest.mark.cluster

TIMEOUT_S = 0.3
OUTAGE_S = 2.0


@pytest.fixture(scope="module")
def single() -> Iterator[Cluster]:
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def short_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shortens each long poll from a minute to 0.4 s, so that an outage of a few seconds outlasts it."""
    monkeypatch.setattr(transport, "LONG_WAIT_MS", 400)


async def first(items: AsyncIterator[Any]) -> Any:
    return await anext(items)


@pytest.mark.parametrize("outage", [signal.SIGKILL, signal.SIGTERM, 200, 404, 500, 503], ids=str)
@pytest.mark.slow
async def test_waits_and_running_tasks_outlast_an_outage(
    single: Cluster, outage: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """`outage` is either a signal that stops the node, or the status of an error page that a proxy returns instead."""
    node, proxy, name = single.leader(), HttpProxy(single.servers), f"outage-{outage}"
    # The task must not read the watched key. Writing that key after the outage would retry the task because of a stale read.
    read_key = f"read-during-{name}"
    links: list[transport.Link] = []

    def recorded_link(*arguments: Any, **options: Any) -> transport.Link:
        links.append(transport.Link(*arguments, **options))
        return links[-1]

    monkeypatch.setattr(loop, "Link", recorded_link)
    is_down, stop = asyncio.Event(), asyncio.Event()

    async def work(ctx: Context, blob: Any) -> list[Any]:
        async def locked() -> str:
            async with ctx.lock(f"{name}-of-task"):
                return "locked"

        await is_down.wait()
        calls = (ctx.read(read_key), ctx.read_blob(blob), ctx.upload_blob(name.encode()), ctx.spend(tokens=1), locked())
        value, content, _, _, lock = await asyncio.gather(*calls)
        ctx.emit("done")
        return [value, content.decode(), lock]

    async def take_lock() -> int:
        async with client.lock(name) as lock:
            return lock.token

    with proxy.serving():
        url = node.url if isinstance(outage, signal.Signals) else proxy.url
        agent = Agent(url, slots=2, drain_grace_s=0)
        agent.add(name, work)
        agent.add(f"{name}-late", lambda ctx, data: "late")
        serving = asyncio.create_task(agent.serve(stop))
        async with AsyncClient(url) as client, asyncio.timeout(100):
            written = await client.kv_put(read_key, "value")
            held = await client.acquire_lock(name, "first", ttl=600)
            task_id = (await client.submit(Task(name, await client.upload_blob(b"content")))).id
            await client.wait(task_id, until="running")
            calls = (
                client.wait(task_id),
                client.wait(task_id, timeout_s=600),
                client.wait(task_id, until="input_required"),
                client.wait_many([task_id]),
                first(client.output(task_id)),
                first(client.watch(kinds=["kv"], prefix=name, from_revision=written["revision"] + 1)),
                take_lock(),
            )
            waits = [asyncio.create_task(call) for call in calls]

            if isinstance(outage, signal.Signals):
                await asyncio.to_thread(node.kill, outage)
            else:
                proxy.fault = lambda path, body: Fault(outage)
            for link in (client.link, *links):
                link.timeout_s = TIMEOUT_S
            is_down.set()
            waits.append(asyncio.create_task(client.submit(Task(f"{name}-late"), wait=True)))
            done, _ = await asyncio.wait(waits, timeout=OUTAGE_S, return_when=asyncio.FIRST_COMPLETED)
            assert not done
            if outage != 404:
                with pytest.raises(ServerUnreachableError):
                    await client.get(task_id)

            for link in (client.link, *links):
                link.timeout_s = 30
            if isinstance(outage, signal.Signals):
                node.start()  # Start the node on this thread, because a node exits when the thread that started it exits.
                await asyncio.to_thread(single.wait_ready)
            proxy.fault = lambda path, body: None
            await client.kv_put(name, "value")
            await client.release_lock(name, held["token"])
            *tasks, [listed], chunk, event, token, submitted = await asyncio.gather(*waits)
            assert [task.result for task in (*tasks, listed)] == [["value", "content", "locked"]] * 4
            assert (tasks[0]["attempts"], chunk.text, event.id, submitted.result) == (1, "done", name, "late")
            assert token > held["token"]
        stop.set()
        await serving
    assert any("still waiting" in record.message for record in caplog.records if record.levelno == logging.WARNING)


async def test_a_wrong_address_fails_in_time() -> None:
    with held_ports(1) as [port]:
        async with AsyncClient(f"http://user:secret@127.0.0.1:{port}", timeout_s=TIMEOUT_S) as client, asyncio.timeout(60):
            calls = (
                client.submit(Task("never"), wait=True),
                client.submit_many([Task("never")], wait=True),
                client.wait("0" * 32, timeout_s=0.1),
                first(client.watch()),
                first(client.output("0" * 32)),
            )
            for error in await asyncio.gather(*calls, return_exceptions=True):
                assert isinstance(error, ServerUnreachableError) and "secret" not in str(error)


async def test_closing_the_client_ends_its_waits_during_an_outage() -> None:
    with held_ports(1) as [port]:
        client = AsyncClient(f"http://127.0.0.1:{port}", timeout_s=TIMEOUT_S)
        calls = (client.wait("0" * 32), client.wait_many(["0" * 32]), client.lock("door").__aenter__())
        waits = [asyncio.create_task(call) for call in calls]
        cancelled = asyncio.create_task(client.lock("window").__aenter__())
        assert not (await asyncio.wait([*waits, cancelled], timeout=1))[0]
        cancelled.cancel()
        await asyncio.wait([cancelled])
        assert cancelled.cancelled()
        await client.close()
        async with asyncio.timeout(60):
            errors = await asyncio.gather(*waits, return_exceptions=True)
        assert all(isinstance(error, ServerUnreachableError) for error in errors)


@pytest.mark.parametrize("status", [502, 503, 504])
async def test_a_non_idempotent_request_is_not_retried_after_a_proxy_error(single: Cluster, status: int) -> None:
    """Envoy can respond with 503 even though the node has received the request."""
    proxy = HttpProxy(single.servers)
    with proxy.serving():
        async with AsyncClient(proxy.url) as client:
            task_id = (await client.submit(Task("never"))).id
            proxy.fault = lambda path, body: Fault(status, forwards=True)
            for call in (client.reschedule(task_id, priority=1), client.signal("go")):
                with pytest.raises(
                    ServerUnreachableError, match=f"status {status}, so the request may or may not have been applied"
                ):
                    await call
    assert len(proxy.failures) == 2


async def test_no_step_runs_for_an_assignment_that_is_revoked_before_its_start_is_known(single: Cluster) -> None:
    """The proxy drops the agent's reports and heartbeats, so the leader revokes the attempt as unclaimed."""
    proxy, stop, attempts, paid = HttpProxy(single.servers), asyncio.Event(), [], []

    async def think(ctx: Context, _: None) -> None:
        attempts.append(ctx.fence)
        await ctx.step("model", lambda: paid.append(ctx.fence))

    with proxy.serving():
        agent = Agent(proxy.url, drain_grace_s=0)
        agent.add("unclaimed", think)
        proxy.fault = lambda path, body: Fault(503) if b'"task_id"' in body else None
        serving = asyncio.create_task(agent.serve(stop))
        async with AsyncClient(single.servers) as client, asyncio.timeout(100):
            submitted = await client.submit(Task("unclaimed"))
            async for event in client.watch(task=submitted.id, from_revision=submitted.revision):
                if attempts and event.object.get("epoch", 0) > attempts[0]:
                    break
            proxy.fault = lambda path, body: None
            task = await client.wait(submitted.id)
        stop.set()
        await serving
    assert len(attempts) > 1 and paid == [task["epoch"]]

"""Tests that a holder notices a takeover long before its next renewal, and what its checks cost."""

import asyncio
import contextlib
import threading
from collections.abc import Iterator

import pytest

from taskquorum import AsyncClient, Client, LockLost
from tests.sdk.proxy import RecordingProxy
from tests.support.cluster import Cluster, Node
from tests.support.waiting import PATIENCE

pytestmark = pytest.mark.cluster
ADMIN = "an-admin-token-for-the-tests-of-lock-takeovers"
TTL_S = 300
NOTICE_S = 3 * PATIENCE


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    cluster = Cluster(1)
    [node] = cluster.nodes.values()
    node.environment = {"TASKQUORUM_ADMIN_TOKEN": ADMIN, "TASKQUORUM_SMALL": "1"}
    node.token = ADMIN
    with cluster:
        yield node


@pytest.fixture
def proxy(node: Node) -> Iterator[RecordingProxy]:
    proxy = RecordingProxy(node.url)
    yield proxy
    proxy.stop()


@pytest.mark.parametrize("scope", ["submit", "work"])
def test_a_wounded_holder_notices_without_the_scope_read(node: Node, scope: str) -> None:
    token = node.call("POST", "/tokens", {"scopes": [scope], "tenant": "acme"}).body["token"]
    lost = threading.Event()
    with (
        Client(node.url, token=token) as client,
        client.lock("age", owner="older"),
        pytest.raises(LockLost, match="was lost before it was released"),
        client.lock("door", ttl=TTL_S) as lock,
    ):
        lock.when_lost(lost.set)
        with client.lock("door", owner="older", policy="wound"):
            assert lost.wait(NOTICE_S)
            with pytest.raises(LockLost):
                lock.check()


async def test_a_takeover_interrupts_a_block_among_many_held_locks(node: Node) -> None:
    async with AsyncClient(node.url, token=ADMIN) as client, contextlib.AsyncExitStack() as stack:
        for number in range(100):
            await stack.enter_async_context(client.lock(f"other-{number}", owner="older", ttl=TTL_S))
        with pytest.raises(LockLost):
            async with client.lock("door", ttl=TTL_S):
                await client.acquire_lock("door", "older", policy="wound", wait_ms=10_000)
                await asyncio.sleep(NOTICE_S)
                pytest.fail("the block was not interrupted")


@pytest.mark.slow
async def test_checks_write_nothing_and_their_failure_does_not_end_the_block(proxy: RecordingProxy) -> None:
    async with AsyncClient(proxy.url, token=ADMIN) as client, client.lock("quiet", ttl=TTL_S) as lock:
        await proxy.received("/locks/quiet")
        proxy.withholds = "/locks/quiet"
        await proxy.received("/locks/quiet", 3)
        lock.check()
    writes = [request for request in proxy.requests if not request.startswith("GET")]
    assert writes == ["POST /api/v1/locks/quiet/acquire", "POST /api/v1/locks/quiet/release"]


async def test_a_short_block_is_not_checked(proxy: RecordingProxy) -> None:
    async with AsyncClient(proxy.url, token=ADMIN) as client, client.lock("short"):
        await asyncio.sleep(0)
    assert proxy.requests == ["POST /api/v1/locks/short/acquire", "POST /api/v1/locks/short/release"]


async def test_hanging_checks_leave_connections_for_other_calls(proxy: RecordingProxy) -> None:
    proxy.withholds = "-held"
    async with AsyncClient(proxy.url, token=ADMIN) as client, contextlib.AsyncExitStack() as stack:
        locks = [client.lock(f"{number}-held", ttl=TTL_S) for number in range(60)]
        await asyncio.gather(*map(stack.enter_async_context, locks))
        await proxy.received("-held", 9)
        await client.kv_put("key", 1)
        assert sum(request.endswith("-held") for request in proxy.requests) <= 24

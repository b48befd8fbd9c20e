"""Tests locks on three real nodes: waiting, deadlock detection, release at the end of an attempt, and leader failure."""

import asyncio
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

from taskquorum import Agent, AsyncClient, Client, Context, Task
from taskquorum.errors import ConflictError
from tests.support.cluster import Answer, Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
SHARED_NODES = 3


def acquire(node: Node, name: str, owner: str, **more: object) -> Answer:
    return node.call("POST", f"/locks/{name}/acquire", {"owner": owner, **more}, timeout_s=40)


def queue(node: Node, name: str) -> list[Any]:
    return [wait["owner"] for wait in node.call("GET", f"/locks/{name}").body["queue"]]


@pytest.mark.slow
def test_a_release_at_one_node_ends_the_wait_at_another(shared: Cluster) -> None:
    one, other, third = shared.nodes.values()
    first = acquire(one, "door", "a").body["token"]
    refused = acquire(other, "door", "b")
    assert (refused.status, refused.body["code"], refused.body["holder"]["owner"]) == (409, "lock_held", "a")
    with ThreadPoolExecutor(2) as threads:
        waiting = threads.submit(acquire, other, "door", "b", wait_ms=30_000)
        until(lambda: queue(third, "door") == ["b"], "b waits")
        late = threads.submit(acquire, third, "door", "c", wait_ms=200)
        assert (late.result().status, late.result().body["holder"]["token"]) == (409, first)
        assert one.call("POST", "/locks/door/release", {"token": first}).status == 200
        granted = waiting.result().body
    assert granted["token"] > first
    stale = one.call("POST", "/locks/door/renew", {"token": first})
    assert (stale.status, stale.body["code"], stale.body["holder"]["token"]) == (409, "stale_token", granted["token"])
    assert other.call("POST", "/locks/door/release", {"token": granted["token"]}).status == 200
    assert [item["name"] for item in third.call("GET", "/locks").body["items"]] == []


def test_a_client_that_disconnects_leaves_the_queue(shared: Cluster) -> None:
    """`b` waits for a lock that `a` holds, and then disconnects. It leaves the queue long before its wait would expire."""
    node = shared.follower()
    token = acquire(node, "gate", "a").body["token"]
    with pytest.raises(TimeoutError):
        node.call("POST", "/locks/gate/acquire", {"owner": "b", "wait_ms": 60_000}, timeout_s=1.0)
    until(lambda: queue(node, "gate") == [], "b has left the queue", 10.0)
    assert node.call("POST", "/locks/gate/release", {"token": token}).status == 200


def test_a_tasks_lock_is_released_when_its_attempt_ends(shared: Cluster) -> None:
    """The first task finishes without releasing the lock. The second task still acquires it, with a different token."""
    url = next(iter(shared.nodes.values())).url
    agent = Agent(url, id="locker", slots=2)

    @agent.task("locked")
    def locked(ctx: Context, data: Any) -> int:
        lock = ctx.lock("vault")
        lock.__enter__()
        return lock.token

    async def run() -> list[int]:
        stop = asyncio.Event()
        serving = asyncio.create_task(agent.serve(stop))
        async with AsyncClient(url) as client:
            states = await asyncio.gather(*(client.submit(Task("locked"), wait=True, timeout_s=60) for _ in range(2)))
        stop.set()
        await serving
        return [state.result for state in states]

    tokens = asyncio.run(run())
    assert len(set(tokens)) == 2
    assert shared.leader().call("GET", "/locks/vault").body["holders"] == []


def test_an_acquire_that_would_deadlock_is_rejected_with_the_cycle(shared: Cluster) -> None:
    node = shared.leader()
    with Client(node.url) as client, ThreadPoolExecutor(1) as threads:
        one, two = client.acquire_lock("one", "a"), client.acquire_lock("two", "b")
        waiting = threads.submit(acquire, node, "two", "a", wait_ms=30_000)
        until(lambda: queue(node, "two") == ["a"], "a waits for b")
        with pytest.raises(ConflictError) as refused:
            client.acquire_lock("one", "b", wait_ms=30_000)
        assert refused.value.code == "deadlock"
        assert refused.value.extra["circle"] == [{"owner": "b", "wants": "one"}, {"owner": "a", "wants": "two"}]
        client.release_lock("two", two["token"])
        client.release_lock("two", waiting.result().body["token"])
        client.release_lock("one", one["token"])


def test_threads_that_share_a_lock_take_turns(shared: Cluster) -> None:
    inside, tokens = [], []
    with Client([node.url for node in shared.nodes.values()]) as client:
        lock = client.lock("counter", ttl=10)

        def work(_: int) -> None:
            with lock:
                inside.append(1)
                assert len(inside) == 1
                with lock:
                    lock.check()
                tokens.append(lock.token)
                inside.pop()

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(work, range(12)))
        assert tokens == sorted(set(tokens))
        assert client.show_lock("counter")["holders"] == []


async def test_a_cancelled_wait_leaves_no_lock_behind(shared: Cluster) -> None:
    """Cancels acquires at various moments between the request and the response. Afterwards no lock is held."""
    names = [f"cancelled-{number}" for number in range(40)]
    async with AsyncClient(shared.follower().url) as client:

        async def hold(name: str) -> None:
            async with client.lock(name, ttl=60):
                await asyncio.Event().wait()

        for position, name in enumerate(names):
            with suppress(TimeoutError):
                await asyncio.wait_for(hold(name), 0.0003 * position)
    # The node releases a lock that was granted after the client had left. No lock can expire during this wait.
    until(lambda: shared.leader().call("GET", "/locks").body["items"] == [], "no lock is held", 20.0)


def test_lock_run_passes_the_token_and_the_exit_code_and_releases_the_lock(shared: Cluster) -> None:
    servers = shared.servers
    command = [sys.executable, "-m", "taskquorum", "lock", "run", "nightly", "--server", servers, "--"]
    script = "import os, sys; sys.exit(3 if int(os.environ['TASKQUORUM_LOCK_TOKEN']) > 0 else 0)"
    ended = subprocess.run([*command, sys.executable, "-c", script], env=os.environ, capture_output=True, timeout=60, check=False)
    assert ended.returncode == 3, ended.stderr
    assert shared.leader().call("GET", "/locks").body["items"] == []


def test_a_lock_and_its_token_outlive_the_leader(cluster: Cluster) -> None:
    """A lock keeps its token when the leader is killed. After the lock expires, the next owner gets a larger token."""
    leader = cluster.leader()
    held = acquire(leader, "door", "a", ttl_ms=6_000).body["token"]
    leader.kill()
    node = cluster.follower()
    assert acquire(node, "door", "a", ttl_ms=6_000).body["token"] == held
    assert acquire(node, "door", "b").status == 409
    assert acquire(node, "door", "b", wait_ms=30_000).body["token"] > held

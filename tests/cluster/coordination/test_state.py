"""Tests keys, leases, watches and transactions on three real nodes, through the SDK and over HTTP."""

import asyncio
import socket
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager

import pytest

from taskquorum import Agent, AsyncClient, Client, Context, Task, TaskFailed, TaskState
from taskquorum.client.sync_client import SyncTransaction
from taskquorum.errors import GoneError, NotFoundError, ProblemError
from taskquorum.testing import LocalCluster
from tests.support.cluster import LONG_LEASE_S, Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
SHARED_NODES = 3


@pytest.mark.slow
def test_earlier_revisions_can_be_read_on_any_node(shared: Cluster) -> None:
    first, second = shared.leader(), shared.follower()
    with Client(first.url) as client:
        for name in ("p/1", "p/2", "p/3"):
            client.kv_put(name, "old")
        then = client.kv_get("p/3").revision
        client.kv_put("p/2", "new")
        client.kv_delete("p/3")
    with Client(second.url) as client:
        assert [item["value"] for item in client.kv_list("p/").items] == ["old", "new"]
        page = client.kv_list("p/", revision=then, limit=2)
        rest = client.kv_list("p/", cursor=page.next_cursor)
        assert [(item["key"], item["value"]) for item in [*page.items, *rest.items]] == [
            ("p/1", "old"),
            ("p/2", "old"),
            ("p/3", "old"),
        ]
        assert client.kv_get("p/3", revision=then).value == "old"


@pytest.mark.parametrize("name", ["a/../b", "a//b", "./b", "..", ".", "a?b#c%2F", "e\u0301/é", " ", "/"])
def test_names_that_look_like_paths_are_not_normalized(shared: Cluster, name: str) -> None:
    """A name such as `a/../b` is distinct from `b`, both as a key and as the name of a document."""
    graph = {"graph": {"tasks": [{"name": "a", "task_type": "echo"}]}}
    with Client([node.url for node in shared.nodes.values()]) as client:
        client.kv_put("b", "kept")
        client.kv_put(name, name)
        assert (client.kv_get(name).value, client.kv_get("b").value) == (name, "kept")
        client.kv_delete(name)
        client.put_document("templates", "b", graph)
        client.put_document("templates", name, graph)
        assert client.document("templates", name)["name"] == name
        client.delete_document("templates", name)
        assert [item["name"] for item in client.documents("templates").items] == ["b"]
        assert client.kv_get("b").value == "kept"


async def test_a_write_whose_response_is_lost_is_applied_once(shared: Cluster) -> None:
    """The response to writing "old" is lost, and another client writes "new". The retry must not overwrite "new"."""
    node, lost = shared.leader(), []
    async with AsyncClient(node.url) as other:

        async def lose(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            up_reader, up_writer = await asyncio.open_connection(node.host, node.http_port)
            up_writer.write(await reader.read(65_536))
            answer = await up_reader.read(65_536)
            if lost:
                writer.write(answer)
            else:
                lost.append(answer)
                await other.kv_put("once", "new")
            up_writer.close()
            writer.close()

        async with (
            await asyncio.start_server(lose, "127.0.0.1", 0) as proxy,
            AsyncClient(f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}") as client,
        ):
            first = await client.kv_put("once", "old")
            found = await other.kv_get("once")
            assert (found.value, found.version, first["revision"] < found.revision) == ("new", 2, True)


def test_many_tasks_are_waited_for_with_one_request(
    shared: Cluster, serving: Callable[[Agent], AbstractContextManager[None]]
) -> None:
    url = shared.follower().url
    agent = Agent(url, id="squares", slots=50)

    @agent.task("square")
    def square(ctx: Context, number: int) -> int:
        if number == 7:
            raise TaskFailed("unlucky", retryable=False)
        return number**2

    with serving(agent), Client(url) as client:
        states = client.submit_many([Task("square", number) for number in range(200)], wait=True, timeout_s=60)
    ended = [state for state in states if isinstance(state, TaskState)]
    assert [state.result for state in ended] == [None if number == 7 else number**2 for number in range(200)]
    assert (ended[7].status, ended[7].error and ended[7].error["code"]) == ("failed", "unlucky")


def test_lists_are_counted(shared: Cluster) -> None:
    node = shared.leader()
    with Client(node.url) as client:
        client.kv_put("counted", 1)
        client.put_budget("counted", {"tokens": 1})
        client.acquire_lock("counted", "me")
    for path in ("/state", "/budgets", "/locks", "/conflicts", "/templates"):
        page = node.call("GET", f"{path}?count=true&limit=1000").body
        assert page["count"] == len(page["items"]), path
        assert page["items"] or path in ("/conflicts", "/templates"), path


def test_keys_expire_with_their_lease_and_watchers_are_notified() -> None:
    with LocalCluster(lease_s=LONG_LEASE_S) as local:
        client = local.client
        lease = client.grant_lease(600_000)
        revision = client.kv_put("l/1", 1, lease=lease)["revision"]
        assert client.lease(lease)["keys"] == ["l/1"]
        local.skip_time(600)
        events = client.watch(kinds=("kv",), prefix="l/", from_revision=revision)
        assert [(event.type, event.id) for event in (next(events), next(events))] == [("put", "l/1"), ("deleted", "l/1")]
        for gone in (lambda: client.kv_get("l/1"), lambda: client.renew_lease(lease)):
            with pytest.raises(NotFoundError):
                gone()


def test_a_transaction_over_keys_and_tasks_is_atomic(shared: Cluster) -> None:
    with Client([node.url for node in shared.nodes.values()]) as client:
        task = client.submit(Task("nobody-does-this"))
        done = client.txn(
            {
                "if": [{"task": task.id, "field": "status", "op": "eq", "value": "ready"}],
                "then": [{"cancel": {"id": task.id}}, {"put": {"key": "t/1", "value": 1}}, {"get": {"key": "t/1"}}],
            }
        )
        assert (done["succeeded"], done["results"][0]["status"], done["results"][2]["value"]) == (True, "cancelled", 1)
        assert client.kv_get("t/1").revision == done["revision"] == client.get(task.id).raw["revision"]
        with pytest.raises(ProblemError) as refused:
            client.txn({"then": [{"put": {"key": "t/1", "value": 2}}, {"delete": {"key": "t/none"}}]})
        assert (refused.value.status, refused.value.extra["index"], client.kv_get("t/1").value) == (404, 1, 1)


def test_concurrent_transactions_lose_no_updates(shared: Cluster) -> None:
    def count(txn: SyncTransaction) -> None:
        txn.put("c/a", txn.get("c/a", 0) + 1)
        txn.put("c/b", txn.get("c/b", 0) - 1)

    def work(url: str) -> None:
        with Client(url) as client:
            for _ in range(20):
                client.transaction(count, attempts=1_000)

    threads = [threading.Thread(target=work, args=(node.url,)) for node in shared.nodes.values()]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    with Client(shared.leader().url) as client:
        assert (client.kv_get("c/a").value, client.kv_get("c/b").value) == (60, -60)


def test_a_watcher_that_does_not_read_costs_the_node_a_bounded_buffer(shared: Cluster) -> None:
    node = shared.leader()
    with socket.create_connection((node.host, node.http_port)) as slow, Client(node.url) as client:
        slow.sendall(b"GET /api/v1/watch?prefix=slow/ HTTP/1.1\r\nHost: x\r\n\r\n")
        assert slow.recv(4096).startswith(b"HTTP/1.1 200")
        for at in range(64):
            client.kv_put("slow/1", {"at": at, "text": "x" * 500_000})
        seen, last = b"", b'"at":63'
        while last not in seen:
            seen = seen[-100:] + slow.recv(1 << 20)


def test_compacted_revisions_cannot_be_read_or_watched() -> None:
    """Uses a separate cluster, because the short retention would delete history that other tests read."""
    with Cluster(1) as cluster, Client(cluster.servers) as client:
        revision = client.kv_put("old", 1)["revision"]
        # A lower `tasks_bytes_max` ends a new leader's wait of 30 seconds before its first deletion.
        client.put_document("settings", "", {"retention": {"events_max": 1, "tasks_bytes_max": 1 << 30}})

        def compacted() -> bool:
            client.kv_put("old", 2)
            try:
                client.kv_get("old", revision=revision)
            except GoneError as gone:
                return bool(gone.extra["oldest"] > revision)
            return False

        until(compacted, "the first revisions are compacted", 60)
        with pytest.raises(GoneError):
            next(client.watch(from_revision=revision))

"""Clients and agents behind a real nginx: its limit on request bodies, its read timeout, a path prefix, and a restart."""

import asyncio
import json
import os
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from taskquorum import Agent, Client, ConflictError, Context, Dag, ProblemError, ServerUnreachableError, Task
from tests.support import nginx
from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node
from tests.support.fleet import agent_in_thread
from tests.support.ports import free_ports
from tests.support.skip import Skip
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

MIB = 1 << 20


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    try:
        nginx.program()
    except Skip as missing:
        pytest.skip(str(missing))
    with Cluster(1) as cluster:
        yield cluster.leader()


def text_of(size: int) -> str:
    """Returns a random string whose JSON encoding is `size` bytes long."""
    return os.urandom(size // 2 - 1).hex()


async def echo(ctx: Context, data: Any) -> Any:
    return data


async def remember(ctx: Context, texts: list[str]) -> bool:
    ctx.session.append(*texts)
    return await ctx.session.items() == texts


async def collect(ctx: Context, data: Any) -> Any:
    return dict(ctx.inputs)


async def send_everything(ctx: Context, text: str) -> str:
    """Sends the string to the server in every way a task function can. It fails once, so that a retry loads the checkpoint."""
    if ctx.checkpoint is None:
        assert await ctx.step("copy", lambda: text) == text
        assert await ctx.call(Task("echo", text)) == text
        await ctx.save_checkpoint(text, forget_steps=True)
        raise OSError("start again from the checkpoint")
    assert ctx.checkpoint == text
    await ctx.save_checkpoint(text[::-1])
    for _ in range(256):
        ctx.log("é" * 4096)
    ctx.emit(text[: MIB // 2])
    await ctx.expand([Task("echo", text, name="a"), Task("echo", text[::-1], name="b")])
    return str(ctx.checkpoint)


def agent_at(url: str) -> Agent:
    agent = Agent(url, slots=8, drain_grace_s=0)
    for function in (echo, collect, remember, send_everything):
        agent.add(function.__name__, function)
    return agent


@pytest.mark.parametrize(("settings", "limit"), [("", MIB), ("client_max_body_size 128k;", MIB // 8)], ids=["default", "128k"])
@pytest.mark.slow_cases
def test_values_pass_a_limit_on_request_bodies(node: Node, tmp_path: Path, settings: str, limit: int) -> None:
    """A value as large as the proxy's limit would fit in a log entry, but the whole request is too large for the proxy."""
    text = text_of(limit)
    with nginx.nginx(nginx.default_site(node, settings), tmp_path) as url, Client(url) as client, agent_in_thread(agent_at(url)):
        for data in (text, text_of(2 * MIB)):
            assert client.submit(Task("echo", data), wait=True, timeout_s=60).result == data
        client.kv_put("large", text)
        assert client.kv_get("large").value == text

        parts = {f"part-{number}": text_of(limit // 2) for number in range(3)}
        graph = Dag([Task("echo", part, name=name) for name, part in parts.items()])
        graph.add(Task("collect", name="all", dependencies=list(parts)))
        submitted = client.submit(graph, idempotency_key=f"graph-{limit}")
        assert client.wait(submitted.tasks["all"], timeout_s=60).result == parts

        batch = [*(text_of(limit // 8) for _ in range(20)), text]
        assert [task.result for task in client.submit_many([Task("echo", data) for data in batch], wait=True)] == batch
        lines = b"\n".join(json.dumps({"task_type": "echo", "task_data": data}).encode() for data in batch[:-1])
        ids = [item["id"] for item in client.submit_raw(lines, "application/x-ndjson")["items"]]
        assert [task.result for task in client.wait_many(ids, timeout_s=60)] == batch[:-1]

        turn = Task("remember", batch, session=f"session-{limit}")
        assert [client.submit(turn, wait=True, timeout_s=60).result for _ in range(2)] == [False, True]

        task = client.submit(Task("send_everything", text, retry={"backoff_ms": 1}), wait=True, timeout_s=60)
        assert task.succeeded and task["retry_count"] == 1, task.error
        assert "".join(chunk.text for chunk in client.output(task.id)) == text[: MIB // 2]
        assert not any("the cluster rejected" in line["text"] for line in client.logs(task.id))
    assert nginx.count_responses(tmp_path, 413) > 0


def test_the_error_names_the_proxy_when_a_request_cannot_be_split(node: Node, tmp_path: Path) -> None:
    graph = Dag([Task("never", number) for number in range(500)])
    with (
        nginx.nginx(nginx.default_site(node, "client_max_body_size 8k;"), tmp_path) as url,
        Client(url) as client,
        pytest.raises(ProblemError, match=r"proxy_too_large.*client_max_body_size"),
    ):
        client.submit(graph)


def test_waits_outlast_the_read_timeout_of_the_proxy(node: Node, tmp_path: Path) -> None:
    site = nginx.default_site(node, "proxy_read_timeout 1s;")
    with nginx.nginx(site, tmp_path) as url, Client(node.url) as direct, ThreadPoolExecutor() as pool:
        task_id = direct.submit(Task("never")).id
        held = direct.acquire_lock("door", "first", ttl=600)
        clients = [Client(url) for _ in range(4)]

        def take_lock() -> int:
            with clients[3].lock("door") as lock:
                return lock.token

        waits = [
            pool.submit(lambda: clients[0].wait(task_id, timeout_s=600).status),
            pool.submit(lambda: clients[1].wait(task_id, until="running").status),
            pool.submit(lambda: clients[2].wait_many([task_id])[0].status),
        ]
        locking = pool.submit(take_lock)
        try:
            until(lambda: all(client.aio.link.wait_ms_max < 1_000 for client in clients), "every client shortens its waits")
            with pytest.raises(ConflictError, match="lock_held"):
                clients[0].acquire_lock("door", "second", wait_ms=1_500)
            assert not any(wait.done() for wait in (*waits, locking))
            direct.cancel(task_id)
            direct.release_lock("door", held["token"])
            assert [wait.result(30) for wait in waits] == ["cancelled"] * 3
            assert locking.result(30) > held["token"]
        finally:
            for client in clients:
                client.close()


def test_everything_works_under_a_path_prefix(node: Node, tmp_path: Path) -> None:
    with nginx.nginx(nginx.documented_site([node], below_path=True), tmp_path) as root:
        url = f"{root}/taskquorum"
        with Client(url) as client, agent_in_thread(agent_at(url)):
            # A result of this size reaches the next task as an href.
            text = text_of(MIB // 2)
            graph = client.submit(Dag([Task("echo", text, name="a"), Task("collect", name="b", dependencies=["a"])]))
            assert client.wait(graph.tasks["b"], timeout_s=60).result == {"a": text}
            assert next(client.watch(task=graph.tasks["a"], from_revision=graph.revision)).id == graph.tasks["a"]
            client.kv_put("a/../b c", client.upload_blob(b"content"))
            assert client.read_blob(client.kv_get("a/../b c").value) == b"content"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{url}/ui") as page:
            assert page.url == f"{url}/ui/"


def decoding_site(node: Node, path: str = "/") -> str:
    return nginx.default_site(node).replace(node.url, node.url + path)


@pytest.mark.parametrize("name", ["mine/../theirs", "./theirs", "/theirs"])
def test_a_proxy_that_resolves_dots_never_leads_to_another_session(node: Node, tmp_path: Path, name: str) -> None:
    with nginx.nginx(decoding_site(node), tmp_path) as url, Client(url) as client, agent_in_thread(agent_at(url)):
        assert client.submit(Task("remember", ["private"], session="theirs"), wait=True).succeeded
        turn = client.submit(Task("remember", ["private"], session=name, retry=1), wait=True)
        assert "rewrites paths" in str(turn.error)
        for call in (client.session, client.session_items, client.delete_session):
            with pytest.raises(ServerUnreachableError, match="rewrites paths"):
                call(name)
        assert client.session_items("theirs") == ["private"]
    with Client(node.url) as direct, agent_in_thread(agent_at(node.url)):
        assert direct.submit(Task("remember", ["own"], session=name), wait=True).succeeded
        assert direct.session_items(name) == ["own"]
        direct.delete_session(name)
        direct.delete_session("theirs")


@pytest.mark.parametrize(
    ("proxy_path", "names"),
    [
        ("/", ["./kept", "/kept", "x/../kept", "../leases/kept", "../../leases/kept", "kept/drain", ".", ".."]),
        ("$uri", ["kept?", "%6Bept"]),
    ],
)
def test_a_decoding_proxy_never_deletes_another_object(node: Node, tmp_path: Path, proxy_path: str, names: list[str]) -> None:
    with nginx.nginx(decoding_site(node, proxy_path), tmp_path) as url, Client(url) as client:
        client.grant_lease(60_000, "kept")
        deletions = (
            client.delete_task,
            client.remove_agent,
            client.revoke_lease,
            client.revoke_token,
            client.delete_session,
            client.delete_schedule,
            client.unpublish_task_type,
            client.remove_member,
        )
        for name in names:
            for delete in deletions:
                with pytest.raises(ServerUnreachableError, match="rewrites paths"):
                    delete(name)
        command = [sys.executable, "-m", "taskquorum", "token", "revoke", "../leases/kept", "--server", url]
        assert "rewrites paths" in subprocess.run(command, capture_output=True, text=True, timeout=60, check=False).stderr
        client.revoke_lease("kept")


def test_a_deletion_is_also_guarded_after_a_failover(node: Node, tmp_path: Path) -> None:
    [closed_port] = free_ports(1)
    with (
        nginx.nginx(decoding_site(node), tmp_path) as url,
        Client([f"http://127.0.0.1:{closed_port}", url]) as client,
        pytest.raises(ServerUnreachableError, match="rewrites paths"),
    ):
        client.revoke_lease("./kept")


def test_names_that_a_proxy_preserves_can_be_deleted(node: Node, tmp_path: Path) -> None:
    for site, names in (
        (nginx.default_site(node), ["./a", "/a", "a/../b", ".", "..", "a\\b?#%"]),
        (nginx.default_site(node, "location /api/v1/tasks/ { return 403; }"), ["a/b"]),
        (decoding_site(node), ["a..b", "a b?#%é"]),
    ):
        with nginx.nginx(site, tmp_path) as url, Client(url) as client:
            for name in names:
                client.revoke_lease(client.grant_lease(60_000, name))


@pytest.mark.slow
def test_the_documented_proxy_serves_again_as_soon_as_the_nodes_do(node: Node, tmp_path: Path) -> None:
    """By default nginx would avoid each node for 10 s after one refused connection, which is longer than a lease."""
    paid, may_return = [], threading.Event()

    async def call_model() -> str:
        paid.append(1)
        await asyncio.to_thread(may_return.wait, 120)
        return "answer"

    async def think(ctx: Context, _: None) -> str:
        return await ctx.step("model", call_model)

    with (
        Cluster(3, timers=QUICK_ELECTIONS) as cluster,
        nginx.nginx(nginx.documented_site(list(cluster.nodes.values())), tmp_path) as url,
        Client(url) as client,
    ):
        agent = Agent(url, drain_grace_s=0)
        agent.add("think", think)
        with agent_in_thread(agent):
            task_id = client.submit(Task("think")).id
            until(lambda: paid, "the step runs")
            cluster.kill_all()
            may_return.set()
            until(lambda: nginx.count_responses(tmp_path, 502) > 3, "the proxy has found every node down")
            cluster.start()
            task = client.wait(task_id)
    assert (task.result, task["attempts"], paid) == ("answer", 1, [1])
    assert "no live upstreams" not in (tmp_path / "nginx.log").read_text()

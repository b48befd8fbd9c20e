"""Tests streamed task output on real nodes, including node failures and isolation between tenants."""

import asyncio
import http.client
import itertools
import re
import signal
import uuid
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bench.observers import observer_node
from taskquorum import Agent, AsyncClient, Client, Context, ForbiddenError, NotFoundError, Task, TaskFailed, UnauthorizedError
from taskquorum.agent.attempt import output as sender
from taskquorum.client.output import OutputChunk
from taskquorum.common.output import OUTPUT_BYTES_MAX
from taskquorum.common.tls import trusting
from taskquorum_server.tools.certificates import init
from tests.support.cluster import Cluster, Node
from tests.support.emitting import count_aloud, die, flood
from tests.support.fleet import fleet_of
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

ADMIN = "0123456789abcdef" * 4
SHARED_NODES = 3


@pytest.fixture(autouse=True)
def patient_agents(monkeypatch: pytest.MonkeyPatch) -> None:
    """Overrides the agent's output timeouts, so that the output a watcher receives does not depend on the machine's speed."""
    monkeypatch.setattr(sender, "FLUSH_S", 60.0)
    monkeypatch.setattr(sender, "PROBE_S", 0.2)


def roles(cluster: Cluster) -> tuple[Node, Node, Node]:
    """Returns the leader and the two followers."""
    leader = cluster.leader()
    first, second = (node for node in cluster.alive if node is not leader)
    return leader, first, second


def at(*nodes: Node) -> Any:
    """Returns a stand-in for the cluster, for an agent that should know only these nodes."""
    return SimpleNamespace(servers=",".join(node.url for node in nodes))


def joined(chunks: Iterable[OutputChunk]) -> list[tuple[int, str | int | None]]:
    """Merges consecutive chunks of each attempt. Returns (attempt, text) for output and (attempt, dropped bytes) for a gap."""
    runs: list[tuple[int, str | int | None]] = []
    for (attempt, is_gap), group in itertools.groupby(chunks, lambda chunk: (chunk.attempt, chunk.is_gap)):
        run = list(group)
        runs += [(attempt, gap.dropped) for gap in run] if is_gap else [(attempt, "".join(chunk.text for chunk in run))]
    return runs


async def rest(chunks: AsyncIterator[OutputChunk]) -> list[tuple[int, str | int | None]]:
    return joined([chunk async for chunk in chunks])


def counter(node: Node, name: str) -> int:
    return int(node.call("GET", "/coordination/stats").body["node"]["counters"][name])


def held_by_hand(node: Node, **headers: str) -> tuple[str, str, int]:
    """Registers an agent over HTTP and starts a task on it. Returns the agent id, the task id and the epoch."""
    name = uuid.uuid4().hex
    registered = node.call("POST", "/agents", {"id": name, "task_types": [name]}, **headers)
    assert registered.status < 300, registered.body
    task_id = node.call("POST", "/tasks/distributed", {"task_type": name}, **headers).body["id"]

    def start() -> int | None:
        """An assignment that is not started within 2 s is revoked, and the task is then assigned with a new epoch."""
        task = node.call("GET", f"/tasks/distributed/{task_id}?wait_ms=5000&until=assigned", timeout_s=40, **headers).body
        started = node.call("POST", f"/tasks/{task_id}/start", {"agent_id": name, "epoch": task["epoch"]}, **headers)
        return task["epoch"] if started.status == 200 else None

    return name, task_id, until(start, "the attempt has started", 60)


def write(node: Node, agent: str, task_id: str, epoch: int, offset: int, text: str, **more: Any) -> dict[str, Any]:
    body = {"writes": [{"task_id": task_id, "epoch": epoch, "offset": offset, "text": text, **more}]}
    answer = node.call("POST", f"/agents/{agent}/output", body)
    assert answer.status == 200, answer.body
    return answer.body["items"][0]


@pytest.mark.slow
async def test_text_arrives_while_the_function_runs_and_a_late_watcher_gets_it_too(shared: Cluster) -> None:
    """The agent and the watcher use different followers. One watcher connects before its task has started."""
    leader, first, second = roles(shared)
    go_on = asyncio.Event()

    async def talk(ctx: Context, _: None) -> None:
        ctx.emit("Grüße, ")
        await go_on.wait()
        with pytest.raises(TypeError):
            ctx.emit(None)
        for text in ("", "🌍\n\ndata: x\r", "\0\ud800"):
            ctx.emit(text)

    async with fleet_of(at(first), talk, slots=1) as fleet, AsyncClient(second.url) as watcher:
        ahead = await fleet.client.submit(fleet.task("talk"))
        await fleet.reaches(ahead.id, "running")
        task = await fleet.client.submit(fleet.task("talk"))
        early = asyncio.create_task(rest(watcher.output(task.id)))
        live = watcher.output(ahead.id)
        assert await anext(live) == OutputChunk(1, "Grüße, ")
        await asyncio.to_thread(until, lambda: counter(leader, "output_watchers") == 2, "both watchers are connected")
        go_on.set()
        assert await rest(live) == [(1, "🌍\n\ndata: x\r\\x00\\ud800")]
        assert await early == [(1, "Grüße, 🌍\n\ndata: x\r\\x00\\ud800")]
    for node in (leader, first, second):
        with Client(node.url) as late:
            assert joined(late.output(task.id)) == early.result()
        until(lambda node=node: counter(node, "output_watchers") == 0, "no stream is left")


@pytest.mark.parametrize("isolation", ["thread", "process"])
async def test_plain_functions_emit_from_steps_and_threads(shared: Cluster, isolation: str) -> None:
    async with fleet_of(shared, count_aloud, isolation=isolation) as fleet:
        for count in (300, 2):  # The second run reuses the worker process.
            task = await fleet.run("count_aloud", count)
            expected = "".join(f"{word}{number} " for word in "abc" for number in range(count))
            assert await rest(fleet.client.output(task.id)) == [(1, expected)]


async def test_tasks_that_were_fetched_ahead_emit_before_their_assignment(shared: Cluster) -> None:
    async def quick(ctx: Context, number: int) -> None:
        ctx.emit(str(number))

    async with fleet_of(shared, quick, slots=1) as fleet:
        tasks = await asyncio.gather(*(fleet.client.submit(fleet.task("quick", n, idempotent=True)) for n in range(12)))
        for number, task in enumerate(tasks):
            assert (await rest(fleet.client.output(task.id)))[-1][1] == str(number)


async def test_attempts_are_marked_and_send_their_output_before_they_fail_or_suspend(shared: Cluster) -> None:
    async def moody(ctx: Context, _: None) -> None:
        if ctx.attempt != 2:
            ctx.emit(f"attempt {ctx.attempt}")
        if ctx.attempt < 3:
            raise TaskFailed("not_yet", "later")
        await ctx.ask("go on?")

    async with fleet_of(shared, moody) as fleet:
        task = await fleet.client.submit(fleet.task("moody"))
        live = asyncio.create_task(rest(fleet.client.output(task.id)))
        await fleet.reaches(task.id, "input_required")
        await fleet.client.give_input(task.id, True)
        assert await live == [(1, "attempt 1"), (3, "attempt 3"), (4, "attempt 4")]


async def test_a_silent_task_costs_no_request_and_has_an_empty_stream(shared: Cluster) -> None:
    def requests() -> int:
        routes = (node.call("GET", "/coordination/stats").body["http"]["routes_us"] for node in shared.alive)
        return sum(one.get("POST /api/v1/agents/{id}/output", {"count": 0})["count"] for one in routes)

    async def silent(ctx: Context, _: None) -> None:
        ctx.emit("")

    before = requests()
    async with fleet_of(shared, silent) as fleet:
        task = await fleet.run("silent")
        assert await rest(fleet.client.output(task.id)) == []
        with pytest.raises(NotFoundError):
            await rest(fleet.client.output(str(uuid.uuid4())))
    assert requests() == before


@pytest.mark.parametrize("isolation", ["thread", "process"])
async def test_what_exceeds_the_limit_is_a_gap_with_its_size(shared: Cluster, isolation: str) -> None:
    async with fleet_of(shared, flood, isolation=isolation) as fleet:
        task = await fleet.run("flood", 3_000)
        kept = "".join(f"{number:07d}{'é' * 508}\n" for number in range(3_000 - 1_024, 3_000))
        assert await rest(fleet.client.output(task.id)) == [(1, 3_000 * 1_024 - OUTPUT_BYTES_MAX), (1, kept)]


async def test_the_end_of_a_process_that_died_is_a_gap_without_a_size(shared: Cluster) -> None:
    async with fleet_of(shared, die, isolation="process") as fleet:
        task = await fleet.run("die", retry={"max_attempts": 1})
        assert task.error["code"] == "process_died"
        assert await rest(fleet.client.output(task.id)) == [(1, "last words"), (1, None)]


def test_writes_are_fenced_and_deduplicated_and_a_stream_resumes_from_an_event_id(shared: Cluster) -> None:
    leader, first, second = roles(shared)
    agent, task_id, epoch = held_by_hand(leader)
    assert write(first, agent, task_id, epoch, 0, "one ")["offset"] == 4
    assert write(second, agent, task_id, epoch, 0, "one two ")["offset"] == 8
    assert write(first, agent, task_id, epoch, 20, "a hole before")["offset"] == 8
    assert write(first, "another", task_id, epoch, 8, "x")["status"] == "stale_epoch"
    assert write(first, agent, task_id, epoch - 1, 8, "x")["status"] == "stale_epoch"
    assert write(first, agent, task_id, epoch + 1, 8, "x")["status"] == "deferred"
    assert write(first, agent, task_id, epoch, 8, "", size=13, last=True)["offset"] == 8
    assert leader.call("POST", f"/tasks/{task_id}/cancel", {"mode": "kill"}).status == 200
    assert write(first, agent, task_id, epoch, 8, "three")["status"] == "stale_epoch"
    assert re.findall(r"^data: (.*)", second.call("GET", f"/tasks/{task_id}/output", Last_Event_ID="1-4").raw.decode(), re.M) == [
        '{"attempt":1,"text":"two ","dropped":0}',
        '{"attempt":1,"text":"","dropped":5}',
        '{"status":"cancelled"}',
    ]
    for node, wrong in itertools.product((leader, first), ("7", "0-0", "3-0")):
        assert node.call("GET", f"/tasks/{task_id}/output", Last_Event_ID=wrong).status == 422
    for node in (leader, first):
        assert node.call("HEAD", f"/tasks/{task_id}/output").status == 405
        until(lambda node=node: counter(node, "output_watchers") == 0, "no stream is left")


def test_a_writer_over_its_rate_is_deferred_and_a_stalled_watcher_blocks_nobody(shared: Cluster) -> None:
    leader, first, _ = roles(shared)
    agent, task_id, epoch = held_by_hand(leader)
    with closing(http.client.HTTPConnection(first.host, first.http_port, timeout=30)) as stalled:
        stalled.request("GET", f"/api/v1/tasks/{task_id}/output")
        assert stalled.getresponse().status == 200
        size = 256 << 10
        for n in range(4):  # JSON escaping makes this text six times larger, which fills the socket buffers.
            assert write(first, agent, task_id, epoch, n * size, "\1" * size)["offset"] == (n + 1) * size
        writes = [{"task_id": task_id, "epoch": epoch, "offset": n * size, "text": "x" * size} for n in range(4, 34)]
        items = first.call("POST", f"/agents/{agent}/output", {"writes": writes}).body["items"]
        assert any(item["status"] == "deferred" and item["retry_after_ms"] > 0 for item in items)
        taken = max(4 * size, *(item["offset"] for item in items))
        leader.call("POST", f"/tasks/{task_id}/cancel", {"mode": "kill"})
        with Client(first.url) as client:
            *_, text, end = joined(client.output(task_id))
        assert (text, end) == ((1, ("\1" * 4 * size + "x" * (taken - 4 * size))[-OUTPUT_BYTES_MAX:]), (1, None))
    for node in (leader, first):
        until(lambda node=node: counter(node, "output_watchers") == 0, "no stream is left")


@pytest.mark.slow
async def test_a_running_attempt_loses_nothing_when_nodes_die(cluster: Cluster) -> None:
    """The leader is killed, then the watcher's node is killed, and then the next leader hangs.

    Early and late watchers all receive each byte exactly once. The output of a task that finished before the first kill is
    reported as a gap.
    """
    leader, first, second = roles(cluster)
    words: asyncio.Queue[str] = asyncio.Queue()

    async def talk(ctx: Context, _: None) -> None:
        while word := await words.get():
            ctx.emit(word)

    async def say(word: str) -> None:
        words.put_nowait(word)
        assert await anext(live) == OutputChunk(1, word)

    async with fleet_of(at(first, leader, second), talk) as fleet, AsyncClient([second.url, first.url, leader.url]) as watcher:
        words.put_nowait("gone")
        words.put_nowait("")
        ended = await fleet.run("talk")
        task = await fleet.client.submit(fleet.task("talk"))
        live = watcher.output(task.id)
        await say("one ")
        leader.kill()
        assert await anext(watcher.output(task.id)) == OutputChunk(1, "one ")
        assert await rest(watcher.output(ended.id)) == [(1, None)]
        await say("two ")
        await asyncio.to_thread(cluster.restart, leader)
        [watched] = [node for node in cluster.alive if node.url == watcher.link.server]
        watched.kill()
        await say("three ")
        await asyncio.to_thread(cluster.restart, watched)
        hung = await asyncio.to_thread(cluster.leader)
        async with AsyncClient([node.url for node in cluster.alive if node is not hung]) as other:
            relayed = other.output(task.id)
            assert await anext(relayed) == OutputChunk(1, "one two three ")
            hung.process.send_signal(signal.SIGSTOP)
            try:
                words.put_nowait("four")
                assert await anext(relayed) == OutputChunk(1, "four")
            finally:
                hung.process.send_signal(signal.SIGCONT)
        assert await anext(live) == OutputChunk(1, "four")
        words.put_nowait("")
        assert await rest(live) == []


async def test_an_observer_forwards_output_writes_and_streams(shared: Cluster) -> None:
    with observer_node(shared, "observer-1") as observer:
        shared.wait_ready(observer)
        async with fleet_of(at(observer), count_aloud) as fleet:
            task = await fleet.client.submit(fleet.task("count_aloud", 1))
            assert await rest(fleet.client.output(task.id)) == [(1, "a0 b0 c0 ")]


@pytest.fixture
def guarded(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(3)
    init(tmp_path, list(cluster.nodes))
    for name, node in cluster.nodes.items():
        files = {"CERT": f"{name}.pem", "KEY": f"{name}.key", "CA": "ca.pem"}
        node.environment = {f"TASKQUORUM_TLS_{kind}": str(tmp_path / file) for kind, file in files.items()}
        node.environment["TASKQUORUM_ADMIN_TOKEN"] = ADMIN
        node.token, node.tls, node.url = ADMIN, trusting(tmp_path / "ca.pem"), node.url.replace("http:", "https:")
    with cluster:
        yield cluster


@pytest.mark.slow
async def test_output_stays_within_its_tenant_over_tls(guarded: Cluster, tmp_path: Path) -> None:
    leader, first, second = roles(guarded)
    ca, go_on, stop = str(tmp_path / "ca.pem"), asyncio.Event(), asyncio.Event()
    with Client(leader.url, token=ADMIN, ca=ca) as admin:
        work, submit, read = (admin.create_token([scope], tenant="red") for scope in ("work", "submit", "read"))
        blue = admin.create_token(["work", "submit", "read"], tenant="blue")["token"]
        operate = admin.create_token(["operate"], tenant="red")["token"]

    async def talk(ctx: Context, _: None) -> None:
        ctx.emit("red secret")
        await go_on.wait()

    def client(token: str, node: Node = second) -> AsyncClient:
        return AsyncClient(node.url, token=token, ca=ca)

    agent = Agent(first.url, id="red-agent", token=work["token"], ca=ca, drain_grace_s=0)
    agent.add("talk", talk)
    serving = asyncio.create_task(agent.serve(stop))
    async with client(submit["token"]) as red, client(read["token"]) as reader:
        task = await red.submit(Task("talk"))
        live, revoked = red.output(task.id), reader.output(task.id)
        assert await anext(live) == await anext(revoked) == OutputChunk(1, "red secret")
        body = {"writes": [{"task_id": task.id, "epoch": (await red.get(task.id))["epoch"], "offset": 10, "text": "forged"}]}
        blue_agent, _, _ = held_by_hand(leader, Authorization=f"Bearer {blue}")
        for node in (leader, second):
            for token, refusal in ((blue, NotFoundError), (operate, ForbiddenError)):
                async with client(token, node) as stranger:
                    with pytest.raises(refusal):
                        await anext(stranger.output(task.id))
            for token, status in ((blue, 404), (submit["token"], 403)):
                assert node.call("POST", "/agents/red-agent/output", body, Authorization=f"Bearer {token}").status == status
            answer = node.call("POST", f"/agents/{blue_agent}/output", body, Authorization=f"Bearer {blue}")
            assert answer.body["items"][0]["status"] == "stale_epoch"
        assert leader.call("DELETE", f"/tokens/{read['id']}").status < 300
        with pytest.raises(UnauthorizedError):
            await anext(revoked)
        go_on.set()
        assert await rest(live) == []
    stop.set()
    await serving

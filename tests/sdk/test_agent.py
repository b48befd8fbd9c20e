"""Tests an agent: running tasks, failures, fencing, failover and draining."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import pytest

from taskquorum import (
    Agent,
    AsyncClient,
    Context,
    Dag,
    LeaseLost,
    Task,
    TaskFailed,
)
from taskquorum.agent.config import Counts
from taskquorum.agent.runner import executor
from taskquorum.common.lease import lease_clock
from taskquorum.errors import UnauthorizedError
from tests.support.cluster import Node
from tests.support.waiting import eventually, until

from .fake import fake_servers
from .fake_cluster import REFUSED
from .proxy import RecordingProxy

ONCE = {"max_attempts": 1}
"""The retry policy of a task that is expected to fail."""


@asynccontextmanager
async def running(agent: Agent) -> AsyncIterator[asyncio.Event]:
    """Runs the agent for the duration of the block, and then drains it."""
    stop = asyncio.Event()
    serving = asyncio.create_task(agent.serve(stop))
    try:
        yield stop
    finally:
        stop.set()
        await asyncio.wait_for(serving, 15)


async def agent_ids(client: AsyncClient) -> list[str]:
    return [agent["agent_id"] for agent in (await client.agents()).items]


def revoke(node: Node, task_id: str) -> None:
    """Ends a task's attempt at the node, without the knowledge of its agent."""
    task = node.call("GET", f"/tasks/distributed/{task_id}").body
    error = {"code": "revoked", "message": "ended by the test", "retryable": False}
    body = {"agent_id": task["assigned_agent_id"], "epoch": task["epoch"], "error": error}
    assert node.call("POST", f"/tasks/{task_id}/fail", body).status == 200


async def until_an_attempt_is_lost(agent: Agent) -> None:
    await asyncio.to_thread(until, lambda: agent.counts.lost, "the agent loses an attempt")


async def test_async_and_plain_functions_receive_the_results_of_dependencies(client: AsyncClient, proxy: RecordingProxy) -> None:
    agent = Agent(proxy.url, slots=2)

    @agent.task("load")
    async def load(ctx: Context, data: Any) -> Any:
        return {"n": data, "pad": "x" * 700_000}

    @agent.task("add")
    def add(ctx: Context, data: Any) -> Any:
        assert threading.current_thread() is not threading.main_thread()
        return sum(value["n"] for value in ctx.inputs.values())

    dag = Dag([Task("load", 1, name="a"), Task("load", 2, name="b"), Task("add", name="c", dependencies=["a", "b"])])
    async with running(agent):
        submitted = await client.submit(dag)
        state = await client.wait(submitted.tasks["c"], timeout_s=10)
    assert state.result == 3
    assert any("/result/part" in request for request in proxy.requests), "the inputs are too large to be sent inline"
    assert agent.counts == Counts(completed=3)
    assert await agent_ids(client) == []


async def test_a_failure_has_a_code_and_a_retryable_flag(client: AsyncClient, proxy: RecordingProxy) -> None:
    agent = Agent(proxy.url)

    @agent.task("typed")
    def typed(ctx: Context, data: Any) -> Any:
        raise TaskFailed("no_quota", "later", retryable=True, retry_after_ms=500)

    @agent.task("bug")
    def bug(ctx: Context, data: Any) -> Any:
        raise KeyError("missing")

    @agent.task("odd")
    async def odd(ctx: Context, data: Any) -> Any:
        return object()

    async with running(agent):
        ids = [(await client.submit(Task(kind, retry=ONCE))).id for kind in ("typed", "bug", "odd")]
        errors = [(await client.wait(task_id, timeout_s=10)).error for task_id in ids]
    assert errors[0] == {"code": "no_quota", "message": "later", "retryable": True}
    assert proxy.reported("results", ids[0])[0]["error"]["retry_after_ms"] == 500
    assert errors[1] is not None and errors[1]["code"] == "KeyError" and errors[1]["retryable"]
    assert errors[2] is not None and errors[2]["code"] == "result_not_json" and not errors[2]["retryable"]


async def test_a_rejected_result_does_not_block_other_results() -> None:
    async with fake_servers() as (_, servers), AsyncClient(servers[0].url) as client:
        agent = Agent(servers[0].url, slots=2)

        @agent.task("echo")
        async def echo(ctx: Context, data: Any) -> Any:
            return data

        async with running(agent):
            bad, good = [(await client.submit(Task("echo", data))).id for data in (REFUSED, "fine")]
            assert (await client.wait(good, timeout_s=10)).result == "fine"
            failed = await client.wait(bad, timeout_s=10)
        assert failed.error is not None
        assert (failed.error["code"], failed.error["retryable"]) == ("invalid", False)


async def test_a_synchronous_lock_in_an_async_task_raises_instead_of_blocking_the_loop(url: str, client: AsyncClient) -> None:
    agent = Agent(url)

    @agent.task("lock")
    async def lock(ctx: Context, data: Any) -> Any:
        with pytest.raises(RuntimeError, match="async with"), ctx.lock("door"):
            pytest.fail("it was entered")
        return "told"

    async with running(agent):
        assert (await client.submit(Task("lock"), wait=True, timeout_s=10)).result == "told"


async def test_progress_and_log_lines_arrive_with_or_before_the_result(client: AsyncClient, proxy: RecordingProxy) -> None:
    agent = Agent(proxy.url)

    @agent.task("talk")
    async def talk(ctx: Context, data: Any) -> Any:
        ctx.progress(0.25)
        ctx.progress(0.5, "half")
        ctx.log("one")
        ctx.log("two", "warn")
        ctx.save_checkpoint({"at": 2})

    async with running(agent):
        task = await client.submit(Task("talk"), wait=True, timeout_s=10)
    # Check the agent's report, because the node always shows a progress of 1 for a completed task.
    assert proxy.reported("progress", task.id)[-1]["progress"] == 0.5
    assert (task["progress_message"], task["checkpoint"]) == ("half", {"at": 2})
    assert [(line["level"], line["text"]) for line in await client.logs(task.id)] == [("info", "one"), ("warn", "two")]


async def test_a_cancel_reaches_the_function(url: str, client: AsyncClient) -> None:
    agent = Agent(url)
    begun = asyncio.Event()

    @agent.task("long")
    async def long(ctx: Context, data: Any) -> Any:
        begun.set()
        await asyncio.to_thread(ctx.wait, 60)

    async with running(agent):
        submitted = await client.submit(Task("long"))
        await begun.wait()
        await client.cancel(submitted.id)
        state = await client.wait(submitted.id, timeout_s=10)
    assert state.status == "cancelled"
    assert state["error"]["code"] == "cancelled"


async def test_an_agent_withholds_results_while_its_lease_is_not_renewed() -> None:
    """Three seconds after heartbeats stop extending the lease, `ctx.wait` raises LeaseLost and the result is withheld.

    The result is sent once a heartbeat response renews the lease and lists the attempt.
    """
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        agent = Agent(servers[0].url)
        fenced = asyncio.Event()

        @agent.task("careful")
        async def careful(ctx: Context, data: Any) -> Any:
            cluster.mute_beats = True
            began = lease_clock()
            left_s = ctx._state.hold.lease.remaining_s(began)
            with pytest.raises(LeaseLost):
                await asyncio.to_thread(ctx.wait, 60)
            fenced.set()
            return left_s, lease_clock() - began

        async with running(agent):
            submitted = await client.submit(Task("careful"))
            await fenced.wait()
            sent = len(cluster.polls)
            await _beats(cluster, servers[0], 3)
            assert not any(poll.get("results") for poll in cluster.polls[sent:])
            cluster.mute_beats = False
            state = await client.wait(submitted.id, timeout_s=10)
        left_s, waited_s = state.result
        assert 0 < left_s <= 3 and left_s <= waited_s < left_s + 3


async def _beats(cluster: Any, server: Any, count: int) -> None:
    def beats() -> int:
        return sum(request.endswith("/heartbeat") for request in server.requests)

    wanted = beats() + count
    await cluster.until(lambda: beats() >= wanted)


async def test_heartbeats_continue_after_an_unexpected_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_once(_: Any) -> None:
        monkeypatch.undo()
        raise RuntimeError("broken")

    monkeypatch.setattr("taskquorum.agent.worker.heartbeat.Load.read", fail_once)
    async with fake_servers() as (cluster, servers):
        agent = Agent(servers[0].url)
        agent.add("unused", lambda ctx, data: None)
        async with running(agent):
            await _beats(cluster, servers[0], 2)


async def test_an_attempt_missing_from_a_heartbeat_response_is_abandoned() -> None:
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        agent = Agent(servers[0].url)
        ended = asyncio.Event()

        @agent.task("held")
        async def held(ctx: Context, data: Any) -> Any:
            cluster.withhold_held = True
            try:
                await asyncio.Event().wait()
            finally:
                ended.set()

        async with running(agent):
            await client.submit(Task("held"))
            await asyncio.wait_for(ended.wait(), 10)
            cluster.tasks.clear()
            cluster.withhold_held = False
        assert agent.counts == Counts(lost=1)
        assert not any(poll.get("results") for poll in cluster.polls)


async def test_a_hanging_plain_function_does_not_block_other_attempts(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, url: str, client: AsyncClient, shared_node: Node
) -> None:
    """The server revokes an attempt whose function keeps running. The agent frees its only slot and logs a warning."""
    monkeypatch.setattr(executor, "CLEANUP_S", 0.01)
    agent = Agent(url)
    begun, released = threading.Event(), threading.Event()

    @agent.task("stuck")
    def stuck(ctx: Context, data: Any) -> None:
        begun.set()
        released.wait(30)

    @agent.task("next")
    def following(ctx: Context, data: Any) -> str:
        return "done"

    async with running(agent):
        submitted = await client.submit(Task("stuck"))
        assert await asyncio.to_thread(begun.wait, 10)
        revoke(shared_node, submitted.id)
        other = await client.submit(Task("next"))
        assert (await client.wait(other.id, timeout_s=10)).result == "done"
        await until_an_attempt_is_lost(agent)
        warning = f"the function of task stuck {submitted.id} is still running"
        await asyncio.to_thread(until, lambda: warning in caplog.text, "the agent warns")
        released.set()


async def test_an_agent_fails_over_to_the_next_server() -> None:
    """Uses fake servers to keep the test fast.

    A real node would hold back the task until the idle agent's next heartbeat, which takes up to 1.5 seconds.
    """
    async with fake_servers(2) as (cluster, servers), AsyncClient(servers[1].url) as client:
        agent = Agent([s.url for s in servers])

        @agent.task("echo")
        def echo(ctx: Context, data: Any) -> Any:
            return data

        async with running(agent):
            await cluster.until(lambda: agent.config.id in cluster.agents)
            await servers[0].stop()
            state = await client.submit(Task("echo", 7), wait=True, timeout_s=10)
        assert state.result == 7
        assert cluster.agents == {}


@pytest.mark.parametrize("later_proxy", ["", "socks5://127.0.0.1"])
async def test_an_agent_registers_again_after_its_registration_is_lost(
    later_proxy: str, monkeypatch: pytest.MonkeyPatch, url: str, client: AsyncClient
) -> None:
    """The agent keeps the proxy setting that it started with. It would exit if it read the invalid URL that is set later."""
    agent = Agent(url)

    @agent.task("echo")
    def echo(ctx: Context, data: Any) -> Any:
        return data

    async with running(agent):
        await client.submit(Task("echo"), wait=True, timeout_s=10)
        monkeypatch.setenv("TASKQUORUM_PROXY", later_proxy)
        await client.remove_agent(agent.config.id)
        await eventually(lambda: agent_ids(client), [agent.config.id])
        state = await client.submit(Task("echo", 2), wait=True, timeout_s=10)
    assert state.result == 2


async def test_a_draining_agent_finishes_running_tasks_and_takes_no_new_ones(client: AsyncClient, proxy: RecordingProxy) -> None:
    agent = Agent(proxy.url, slots=1)
    begun, go = asyncio.Event(), asyncio.Event()

    @agent.task("slow")
    async def slow(ctx: Context, data: Any) -> Any:
        begun.set()
        await go.wait()
        return "done"

    async with running(agent) as stop:
        first = await client.submit(Task("slow"))
        await begun.wait()
        stop.set()
        await proxy.received("/drain")
        go.set()
        assert (await client.wait(first.id, timeout_s=10)).result == "done"
    second = await client.submit(Task("slow"))
    assert (await client.get(second.id)).status == "ready"
    assert await agent_ids(client) == []


async def test_a_duplicate_assignment_of_a_finished_attempt_is_ignored() -> None:
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        agent = Agent(servers[0].url)
        runs: list[int] = []

        @agent.task("once")
        async def once(ctx: Context, data: Any) -> Any:
            runs.append(ctx.fence)

        async with running(agent):
            submitted = await client.submit(Task("once"), wait=True, timeout_s=10)
            cluster.tasks[submitted.id]["status"] = "assigned"  # Simulate a stale response that contains the assignment again.
            await cluster.nudge()
            await client.submit(Task("once", 2), wait=True, timeout_s=10)
        assert runs == [1, 1]  # Each task ran exactly once.


async def test_a_task_adds_children_from_async_and_plain_functions(client: AsyncClient, proxy: RecordingProxy) -> None:
    """`outer` awaits the ids of its children, and `inner` gets them synchronously. A lost response creates no duplicates."""
    agent = Agent(proxy.url, slots=3)

    @agent.task("outer")
    async def outer(ctx: Context, data: Any) -> Any:
        added = ctx.expand([Task("inner", name="one"), Task("leaf", name="two", dependencies=["one"])], join="all")
        assert (await added).tasks == added.tasks
        return dict(added.tasks)

    @agent.task("inner")
    def inner(ctx: Context, data: Any) -> Any:
        return dict(ctx.expand([Task("leaf", name="three")]).tasks)

    @agent.task("leaf")
    def leaf(ctx: Context, data: Any) -> Any:
        return 1

    proxy.loses_once = "/expand"
    async with running(agent):
        submitted = await client.submit(Task("outer"), wait=True, timeout_s=10)
    assert submitted.succeeded
    assert proxy.loses_once is None
    children = [task async for task in client.search(parent=submitted.id)]
    assert sorted((task["name"], task.status) for task in children) == [("one", "completed"), ("two", "completed")]
    [one] = [task for task in children if task["name"] == "one"]
    assert [(task["name"], task.status) async for task in client.search(parent=one.id)] == [("three", "completed")]


async def test_a_lost_attempt_cannot_add_children(url: str, client: AsyncClient, shared_node: Node) -> None:
    agent = Agent(url)
    raised: list[Exception] = []

    @agent.task("late")
    def late(ctx: Context, data: Any) -> Any:
        revoke(shared_node, ctx.task_id)
        try:
            ctx.expand([Task("leaf", name="x")])
        except LeaseLost as error:
            raised.append(error)
            raise

    async with running(agent):
        submitted = await client.submit(Task("late"))
        await until_an_attempt_is_lost(agent)
    assert raised
    assert not (await client.list(parent=submitted.id)).items


async def test_a_prefetched_task_starts_as_soon_as_a_slot_is_free() -> None:
    """Two tasks are prefetched while the first task runs. One is revoked and never starts.

    The other starts before the server has received the first task's result, and its start is reported together with that result.
    """
    async with fake_servers(has_streams=False) as (cluster, servers), AsyncClient(servers[0].url) as client:
        cluster.ahead_type = "next"
        agent, release, ran = Agent(servers[0].url), asyncio.Event(), []

        @agent.task("first")
        async def first(ctx: Context, data: Any) -> None:
            await release.wait()

        @agent.task("next")
        async def following(ctx: Context, data: Any) -> None:
            ran.append(data)

        def at_hand(task_id: str) -> bool:
            return cluster.polls[-1].get("ahead") == [{"task_id": task_id, "epoch": 1}]

        async with running(agent):
            held = (await client.submit(Task("first"))).id
            await cluster.until(lambda: cluster.tasks[held]["status"] == "running")
            recalled = (await client.submit(Task("next", "recalled"))).id
            await cluster.until(lambda: at_hand(recalled))
            cluster.tasks[recalled]["status"] = "cancelled"
            cluster.commands.append({"kind": "revoke", "task_id": recalled, "epoch": 1, "reason": "cancelled"})
            await _beats(cluster, servers[0], 2)
            begun = (await client.submit(Task("next", "begun"))).id
            await cluster.until(lambda: at_hand(begun))
            assert ran == []
            release.set()
            assert (await client.wait(begun, timeout_s=10)).status == "completed"
        assert ran == ["begun"]
        [told] = [poll for poll in cluster.polls if any(item["task_id"] == held for item in poll.get("results", []))]
        listed = told["held"] + told["results"]
        assert begun in [item["task_id"] for item in listed], "the prefetched task should have started before the result was sent"


async def test_a_result_includes_the_revisions_of_the_keys_that_were_read(client: AsyncClient, proxy: RecordingProxy) -> None:
    """If a key is read twice, the revision of the first read is reported. Both plain and async functions are covered."""
    agent = Agent(proxy.url)

    @agent.task("plain")
    def plain(ctx: Context, data: Any) -> Any:
        return [ctx.read("read/key").value, ctx.read("none").value]

    @agent.task("async")
    async def reads(ctx: Context, data: Any) -> Any:
        first = await ctx.read("read/key")
        # The task's own write settles its first read, so the result depends on the second.
        written["read/key"] = (await client.kv_put("read/key", 2))["revision"]
        return [first, await ctx.read("read/key")]

    written = {}
    revision = (await client.kv_put("read/key", 1))["revision"]
    async with running(agent):
        for task_type, result, expected in [("plain", [1, None], {"read/key": revision, "none": 0}), ("async", [1, 2], written)]:
            submitted = await client.submit(Task(task_type))
            [task, *_] = await asyncio.to_thread(until, partial(proxy.reported, "results", submitted.id), "a result is sent")
            assert (task["result"], task["read_revisions"]) == (result, expected)


async def test_every_request_carries_the_token_and_revoking_it_stops_the_agent(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client gets the token as an argument and the agent from the environment. Both raise once the token is revoked."""
    async with fake_servers() as (_, servers), AsyncClient(servers[0].url, token="t") as client:
        servers[0].token = "t"
        monkeypatch.setenv("TASKQUORUM_TOKEN", "t")
        agent = Agent(servers[0].url)
        agent.add("echo", lambda ctx, data: data)
        serving = asyncio.create_task(agent.serve(asyncio.Event()))
        assert (await client.submit(Task("echo", 7), wait=True, timeout_s=10)).result == 7
        servers[0].token = "other"
        with pytest.raises(UnauthorizedError):
            await client.agents()
        with pytest.raises(UnauthorizedError):
            await asyncio.wait_for(serving, 10)
        assert agent.counts == Counts(completed=1)

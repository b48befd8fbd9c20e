"""How an agent hears of its tasks and reports them: by a stream, and by polls where streams do not get through."""

from __future__ import annotations

import asyncio
import threading
import time
from typing import Any

import pytest

from taskquorum import (
    Agent,
    AsyncClient,
    Context,
    Task,
)
from taskquorum.agent import channel, registration
from taskquorum.agent.config import Counts

from .fake import FakeServer, fake_servers
from .fake_cluster import FakeCluster
from .test_agent import _beats, running


def echoing(server: FakeServer, **options: Any) -> Agent:
    agent = Agent(server.url, **options)

    @agent.task
    async def echo(ctx: Context, data: Any) -> Any:
        return data

    return agent


async def test_short_tasks_cost_no_start_and_few_requests() -> None:
    """200 tasks on 20 slots: their results gather while a report is under way."""
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        agent = echoing(servers[0], slots=20)
        async with running(agent):
            await client.submit_many([Task("echo", number) for number in range(200)])
            await cluster.until(lambda: agent.counts.completed == 200)
            await cluster.until(lambda: all(task["status"] == "completed" for task in cluster.tasks.values()))
        assert len(cluster.streams) == 1
        assert len(cluster.polls) < 150
        assert not any(report.get("begun") for report in cluster.polls)


async def test_one_task_follows_the_other_without_a_rest() -> None:
    async with fake_servers() as (_, servers), AsyncClient(servers[0].url) as client:
        async with running(echoing(servers[0])):
            await client.submit(Task("echo"), wait=True, timeout_s=10)
            began = time.monotonic()
            for number in range(20):
                await client.submit(Task("echo", number), wait=True, timeout_s=10)
        assert time.monotonic() - began < 1.5


@pytest.mark.parametrize("is_old", [False, True], ids=["stream", "poll"])
async def test_a_function_that_blocks_the_loop_is_still_known_to_have_begun(is_old: bool) -> None:
    """Its first second imports a library, or loads a model: the thread of the beats says that it has begun, though the agent was
    idle, and told to beat seldom."""
    async with fake_servers(is_old=is_old) as (cluster, servers), AsyncClient(servers[0].url) as client:
        cluster.heartbeat_ms = 200 if is_old else 60_000
        agent, known = Agent(servers[0].url), []

        @agent.task
        async def load(ctx: Context, data: Any) -> None:
            for _ in range(300):
                time.sleep(0.01)  # It blocks: that is the point.
                if ctx.key in cluster.started:
                    known.append(True)
                    return

        thread = threading.Thread(target=agent.run, daemon=True)
        thread.start()
        await client.submit(Task("load"), wait=True, timeout_s=10)
        agent.stop()
        await asyncio.to_thread(thread.join, 10)
        assert known == [True]


async def test_a_long_attempt_is_told_while_it_runs() -> None:
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        agent = Agent(servers[0].url)

        @agent.task
        async def long(ctx: Context, data: Any) -> None:
            await cluster.until(lambda: any(report.get("begun") for report in cluster.polls))

        async with running(agent):
            submitted = await client.submit(Task("long"), wait=True, timeout_s=10)
        assert cluster.started == [(submitted.id, 1)]


async def test_data_that_cannot_be_read_fails_its_task_alone() -> None:
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        async with running(echoing(servers[0])):
            task = await cluster.add({"task_type": "echo", "task_data": {"limit": float("nan")}})  # No server takes it.
            await cluster.until(lambda: task["status"] == "failed")
            assert (await client.submit(Task("echo", 1), wait=True, timeout_s=10)).result == 1
        assert task["error"] == {"code": "data_not_readable", "message": "NaN is no JSON", "retryable": False}


async def test_a_start_to_be_confirmed_is_told_before_the_function_is_called() -> None:
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        cluster.confirm_start = True
        agent, known = Agent(servers[0].url), []

        @agent.task
        async def careful(ctx: Context, data: Any) -> None:
            known.append(ctx.key in cluster.started)

        async with running(agent):
            await client.submit(Task("careful"), wait=True, timeout_s=10)
        assert known == [True]


async def test_behind_a_proxy_that_holds_answers_back_the_agent_polls(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(channel, "FIRST_LINE_S", 0.05)
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        cluster.holds_streams = True
        async with running(echoing(servers[0])):
            assert (await client.submit(Task("echo", 7), wait=True, timeout_s=10)).result == 7
        assert len(cluster.streams) == channel.EMPTY_STREAMS_MAX
        assert sum("holds long answers back" in record.message for record in caplog.records) == 1


async def test_in_a_rolling_upgrade_older_servers_are_polled() -> None:
    """The node that took the registration knows streams; it stops, and the next one does not."""
    async with fake_servers() as (cluster, [new]):
        cluster.is_old, old = True, FakeServer(cluster)
        await old.start()
        cluster.is_old = False
        agent = echoing(new)
        agent.config.servers = [new.url, old.url]
        async with AsyncClient(old.url) as client, running(agent):
            await cluster.until(lambda: cluster.streams)
            await new.stop()
            cluster.is_old = True
            assert (await client.submit(Task("echo", 7), wait=True, timeout_s=10)).result == 7
        await old.stop()


async def test_a_second_process_with_the_same_id_waits_and_says_why(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """`first` works; `second` is told, waits, and takes over when `first` has left."""
    monkeypatch.setattr(registration, "IN_USE_FIRST_S", 0.05)
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        first, second = (echoing(servers[0], id="worker") for _ in range(2))
        async with running(first):
            await cluster.until(lambda: "worker" in cluster.agents)
            monkeypatch.setattr(registration, "_process", (0, ""))
            stop = asyncio.Event()
            waiting = asyncio.create_task(second.serve(stop))
            await _requests(cluster, servers[0], "POST /api/v1/agents", 4)
            await client.submit(Task("echo"), wait=True, timeout_s=10)
        assert (first.counts, second.counts) == (Counts(completed=1), Counts())
        await client.submit(Task("echo"), wait=True, timeout_s=10)
        stop.set()
        await waiting
        assert second.counts == Counts(completed=1)
        assert sum("another process works as agent worker" in record.message for record in caplog.records) == 1


async def _requests(cluster: FakeCluster, server: FakeServer, wanted: str, count: int) -> None:
    await cluster.until(lambda: server.requests.count(wanted) >= count)


async def test_processes_that_void_each_others_registration_do_not_storm(monkeypatch: pytest.MonkeyPatch) -> None:
    """With servers of an older release the id goes back and forth: each time after a longer pause."""
    pauses: list[float] = []
    slept = asyncio.sleep

    async def sleep(delay: float, result: Any = None) -> Any:
        pauses.append(delay)
        return await slept(0, result)

    monkeypatch.setattr(registration.asyncio, "sleep", sleep)
    async with fake_servers(is_old=True) as (cluster, servers):
        async with running(echoing(servers[0], id="worker")):
            for number in range(1, 6):
                await cluster.until(lambda number=number: cluster.agents.get("worker", {}).get("epoch") == 2 * number - 1)
                cluster.agents["worker"]["epoch"] += 1
        growing = [pause for pause in pauses if pause >= registration.AGAIN_FIRST_S]
        assert growing[:3] == [0.5, 1.0, 2.0]


async def test_nothing_begins_while_the_lease_is_over() -> None:
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        cluster.lease_ms = 400
        agent = echoing(servers[0])
        async with running(agent):
            await client.submit(Task("echo"), wait=True, timeout_s=10)
            cluster.mute_beats = True
            await _beats(cluster, servers[0], 10)  # 50 ms apart.
            submitted = await client.submit(Task("echo"))
            await cluster.until(lambda: cluster.tasks[submitted.id]["epoch"] == 1)
            await _beats(cluster, servers[0], 3)
            assert agent.counts.completed == 1
            cluster.mute_beats = False
            await client.wait(submitted.id, timeout_s=10)
        assert agent.counts.completed == 2

"""Tests how an agent receives and reports tasks: over a stream, or by polling when streams do not work."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncIterator
from typing import Any, cast

import pytest

from taskquorum import (
    Agent,
    AsyncClient,
    Context,
    Task,
)
from taskquorum.agent.config import Counts
from taskquorum.agent.worker import channel, dispatcher, registration
from taskquorum.agent.worker.reporter import Reporter
from taskquorum.common.blob import MEMBER_BYTES, Blob
from tests.support.waiting import eventually, until

from .fake import FakeServer, fake_servers
from .proxy import RecordingProxy
from .test_agent import _beats, agent_ids, running


def echoing(url: str, **options: Any) -> Agent:
    agent = Agent(url, **options)

    @agent.task
    async def echo(ctx: Context, data: Any) -> Any:
        return data

    return agent


async def test_short_tasks_need_no_start_report_and_few_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    """With 200 tasks on 20 slots, results that arrive while a report is in flight are batched into the next report.

    The count of streams is exact only on the fake server. With a real node, the agent occasionally reopens its stream.
    """
    monkeypatch.setattr(dispatcher, "REPORT_START_S", 600.0)  # The tasks count as short even if this process stalls.
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        agent = echoing(servers[0].url, slots=20)
        async with running(agent):
            await client.submit_many([Task("echo", number) for number in range(200)])
            await cluster.until(lambda: agent.counts.completed == 200)
            await cluster.until(lambda: all(task["status"] == "completed" for task in cluster.tasks.values()))
        assert len(cluster.streams) == 1
        assert len(cluster.polls) < 150
        assert not any(report.get("begun") for report in cluster.polls)


async def test_a_result_is_reported_without_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    """A result does not wait for the timer that reports the starts of slower tasks."""
    monkeypatch.setattr(dispatcher, "REPORT_START_S", 600.0)
    async with fake_servers() as (_, [server]), AsyncClient(server.url) as client, running(echoing(server.url)):
        for number in range(20):
            assert (await client.submit(Task("echo", number), wait=True, timeout_s=30)).result == number


@pytest.mark.parametrize("has_streams", [True, False], ids=["stream", "poll"])
async def test_the_start_of_a_function_that_blocks_the_loop_is_still_reported(has_streams: bool) -> None:
    """A function may block at first while it imports a library or loads a model.

    The heartbeat thread reports the start, even if the agent was idle and its heartbeat interval is long.
    """
    async with fake_servers(has_streams=has_streams) as (cluster, servers), AsyncClient(servers[0].url) as client:
        cluster.heartbeat_ms = 60_000
        agent, known = Agent(servers[0].url), []

        @agent.task
        async def load(ctx: Context, data: Any) -> None:
            for _ in range(300):
                time.sleep(0.01)  # Block the event loop on purpose.
                if ctx.key in cluster.started:
                    known.append(True)
                    return

        thread = threading.Thread(target=agent.run, daemon=True)
        thread.start()
        await client.submit(Task("load"), wait=True, timeout_s=10)
        agent.stop()
        await asyncio.to_thread(thread.join, 10)
        assert known == [True]


async def test_the_start_of_a_long_attempt_is_reported_while_it_runs(client: AsyncClient, proxy: RecordingProxy) -> None:
    agent = Agent(proxy.url)

    @agent.task
    async def long(ctx: Context, data: Any) -> None:
        await asyncio.to_thread(until, lambda: proxy.reported("begun", ctx.task_id), "the start is reported")
        await client.wait(ctx.task_id, until="running", timeout_s=10)

    async with running(agent):
        submitted = await client.submit(Task("long"), wait=True, timeout_s=10)
    assert submitted.succeeded
    assert [item["epoch"] for item in proxy.reported("begun", submitted.id)] == [1]


async def test_unreadable_task_data_fails_only_its_own_task() -> None:
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        async with running(echoing(servers[0].url)):
            task = await cluster.add({"task_type": "echo", "task_data": {"limit": float("nan")}})  # A real server rejects NaN.
            await cluster.until(lambda: task["status"] == "failed")
            assert (await client.submit(Task("echo", 1), wait=True, timeout_s=10)).result == 1
        assert (task["error"]["code"], task["error"]["retryable"]) == ("data_not_readable", False)
        assert task["error"]["message"].startswith("NaN is not valid JSON")


async def test_confirm_start_reports_the_start_before_the_function_is_called() -> None:
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        cluster.confirm_start = True
        agent, known = Agent(servers[0].url), []

        @agent.task
        async def careful(ctx: Context, data: Any) -> None:
            known.append(ctx.key in cluster.started)

        async with running(agent):
            await client.submit(Task("careful"), wait=True, timeout_s=10)
        assert known == [True]


async def test_an_agent_falls_back_to_polling_behind_a_buffering_proxy(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, client: AsyncClient, proxy: RecordingProxy
) -> None:
    monkeypatch.setattr(channel, "FIRST_LINE_S", 0.05)
    caplog.set_level("INFO", "taskquorum.agent")
    proxy.withholds = "/stream"
    async with running(echoing(proxy.url)):
        assert (await client.submit(Task("echo", 7), wait=True, timeout_s=10)).result == 7
    # The agent's log counts the streams, because a stream can time out before its request has reached the server.
    assert sum("sent nothing on the event stream" in record.message for record in caplog.records) == 2
    assert sum("a proxy appears to buffer the event stream" in record.message for record in caplog.records) == 1


async def test_a_server_that_lacks_the_routes_of_streams_is_polled() -> None:
    """The agent registers with a server that supports streams. That server stops, and the next one only supports polling."""
    async with fake_servers() as (cluster, [streaming]):
        polled = FakeServer(cluster, has_streams=False)
        await polled.start()
        agent = echoing(streaming.url)
        agent.config.servers = [streaming.url, polled.url]
        async with AsyncClient(polled.url) as client, running(agent):
            await cluster.until(lambda: cluster.streams)
            await streaming.stop()
            assert (await client.submit(Task("echo", 7), wait=True, timeout_s=10)).result == 7
        await polled.stop()


async def test_an_agent_warns_once_and_takes_no_task_until_the_cluster_is_upgraded(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(registration, "UPGRADE_FIRST_S", 0.01)
    async with fake_servers() as (cluster, [server]), AsyncClient(server.url) as client:
        cluster.machine_version = 13
        submitted = await client.submit(Task("echo", 7))
        async with running(echoing(server.url, id="worker")):
            await cluster.until(lambda: server.requests.count("DELETE /api/v1/agents/worker") >= 3)
            assert cluster.tasks[submitted.id]["status"] == "ready"
            cluster.machine_version = 14
            assert (await client.wait(submitted.id, timeout_s=30)).result == 7
    assert [record.message for record in caplog.records if "machine version" in record.message] == [
        "the cluster has machine version 13, but this agent needs 14. Upgrade all nodes to release 0.8.0 or newer. The agent "
        "takes no tasks until then."
    ]


@pytest.mark.parametrize("count", [62, 63])
async def test_an_agent_whose_labels_leave_no_room_for_steps_warns(
    url: str, caplog: pytest.LogCaptureFixture, count: int
) -> None:
    async with AsyncClient(url) as client, running(echoing(url, labels={f"label{at}": "x" for at in range(count)})):
        assert (await client.submit(Task("echo", 7), wait=True, timeout_s=30)).result == 7
    assert ("Its tasks will fail at their first step" in caplog.text) == (count == 63)


async def test_a_second_process_with_the_same_id_logs_a_warning_and_waits(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, client: AsyncClient, proxy: RecordingProxy
) -> None:
    """The second agent takes over the id once the first agent has left."""
    # Shorten the pause between tries to register, for which the node requests one second.
    monkeypatch.setattr(registration, "IN_USE_MAX_S", 0.05)
    first, second = (echoing(proxy.url, id="worker") for _ in range(2))
    async with running(first):
        await eventually(lambda: agent_ids(client), ["worker"])
        monkeypatch.setattr(registration, "_process", (0, ""))
        stop = asyncio.Event()
        waiting = asyncio.create_task(second.serve(stop))
        await proxy.received("POST /api/v1/agents", 4)
        await client.submit(Task("echo"), wait=True, timeout_s=10)
    assert (first.counts, second.counts) == (Counts(completed=1), Counts())
    await client.submit(Task("echo"), wait=True, timeout_s=10)
    stop.set()
    await waiting
    assert second.counts == Counts(completed=1)
    assert sum("another process is already registered as agent worker" in record.message for record in caplog.records) == 1


async def test_processes_that_compete_for_an_agent_id_back_off(monkeypatch: pytest.MonkeyPatch) -> None:
    """Something keeps replacing the agent's registration, so each new registration waits longer."""
    pauses: list[float] = []
    slept = asyncio.sleep

    async def sleep(delay: float, result: Any = None) -> Any:
        pauses.append(delay)
        return await slept(0, result)

    monkeypatch.setattr(registration.asyncio, "sleep", sleep)
    async with fake_servers(has_streams=False) as (cluster, servers):
        async with running(echoing(servers[0].url, id="worker")):
            for number in range(1, 6):
                await cluster.until(lambda number=number: cluster.agents.get("worker", {}).get("epoch") == 2 * number - 1)
                cluster.agents["worker"]["epoch"] += 1
        growing = [pause for pause in pauses if pause >= registration.AGAIN_FIRST_S]
        assert growing[:3] == [0.5, 1.0, 2.0]


async def test_no_attempt_starts_while_the_lease_has_expired() -> None:
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        cluster.lease_ms = 400
        agent = echoing(servers[0].url)
        async with running(agent):
            await client.submit(Task("echo"), wait=True, timeout_s=10)
            cluster.mute_beats = True
            await _beats(cluster, servers[0], 10)  # Heartbeats are 50 ms apart, so the 400 ms lease expires.
            submitted = await client.submit(Task("echo"))
            await cluster.until(lambda: cluster.tasks[submitted.id]["epoch"] == 1)
            await _beats(cluster, servers[0], 3)
            assert agent.counts.completed == 1
            cluster.mute_beats = False
            await client.wait(submitted.id, timeout_s=10)
        assert agent.counts.completed == 2


async def test_the_heartbeats_of_an_agent_stop_even_if_its_cleanup_is_cancelled(
    monkeypatch: pytest.MonkeyPatch, proxy: RecordingProxy
) -> None:
    """A heartbeat thread that outlived its agent would keep renewing the leases of attempts that nothing runs."""
    is_closing = asyncio.Event()

    async def close_slowly(reporter: Reporter) -> None:
        is_closing.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(Reporter, "close", close_slowly)
    earlier = set(threading.enumerate())
    serving = asyncio.create_task(echoing(proxy.url).serve())
    await proxy.received("/stream")
    [heartbeats] = [thread for thread in set(threading.enumerate()) - earlier if thread.name == "taskquorum-heartbeat"]
    serving.cancel()
    await asyncio.wait_for(is_closing.wait(), 30)
    serving.cancel()
    with pytest.raises(asyncio.CancelledError):
        await serving
    await asyncio.to_thread(heartbeats.join, 30)
    assert not heartbeats.is_alive()


@pytest.mark.parametrize("chunk_bytes", [1, 7, 60, 10_000])
async def test_each_line_of_a_stream_is_decoded_as_if_it_had_arrived_alone(chunk_bytes: int) -> None:
    reference = b'{"%b":"%b"}' % (MEMBER_BYTES, b"a" * 64)
    data = [b"1", reference, b'"\\udcff"', b"{", b"2"]
    line = b'{"assign":{"task_id":"t","epoch":1,"task_type":"x","task_data":%b}}\n'
    stream = b"\n" + b"".join(line % one for one in data) + b'\n{"assign":'

    class Content:
        async def iter_any(self) -> AsyncIterator[bytes]:
            for at in range(0, len(stream), chunk_bytes):
                yield stream[at : at + chunk_bytes]

    pieces = [lines async for lines in channel._whole_lines(cast(Any, Content()))]
    found = [item["assign"] for lines in pieces for item in channel._parse_lines(lines)]
    assert [one.get("task_data") for one in found] == [1, Blob("a" * 64), "\udcff", None, 2]
    assert ["has_blobs" in one for one in found] == [False, True, False, False, False]
    assert ["unreadable" in one for one in found] == [False, False, False, True, False]

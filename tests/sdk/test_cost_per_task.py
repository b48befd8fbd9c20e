"""Bounds the work that the agent and the client do for a trivial task, in counts that do not depend on the machine."""

from __future__ import annotations

import asyncio
import gc
import os
import sys
import threading
import uuid
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

import pytest

import taskquorum
from taskquorum import Agent, AsyncClient, Context, Task
from taskquorum.agent.worker import collector, dispatcher, reporter
from taskquorum.client import async_client
from taskquorum.common.ids import uuid7, uuid7s
from tests.support.waiting import until

from .fake import fake_servers
from .proxy import RecordingProxy
from .test_agent import running

TASKS = 400


@contextmanager
def sdk_calls() -> Iterator[list[str]]:
    """Records each call of an SDK function on this thread. Resuming a coroutine or generator counts as another call."""
    package, names, before = os.path.dirname(taskquorum.__file__) + os.sep, [], sys.getprofile()

    def note(frame: FrameType, event: str, argument: Any) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(package):
            names.append(frame.f_code.co_qualname)

    sys.setprofile(note)
    try:
        yield names
    finally:
        sys.setprofile(before)


async def empty(ctx: Context, data: Any) -> int:
    return 1


async def test_an_agent_makes_few_calls_for_a_trivial_task(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatcher, "REPORT_START_S", 600.0)
    async with fake_servers() as (cluster, servers), AsyncClient(servers[0].url) as client:
        cluster.lease_ms = 600_000
        agent = Agent(servers[0].url, slots=TASKS)
        agent.add("empty", empty)
        await client.submit_many([Task("empty") for _ in range(TASKS)])
        with sdk_calls() as calls:
            async with running(agent):
                await cluster.until(lambda: all(task["status"] == "completed" for task in cluster.tasks.values()))
        assert calls.count("Executor._spawn") == TASKS
        # Ignore the SDK's timer hooks. The test's own polling calls them, so their count depends on the machine's speed.
        own = [name for name in calls if not name.startswith(("guard.", "observe.", "_own_timers"))]
        assert len(own) / TASKS < 63


async def test_a_client_makes_few_calls_for_a_task_in_a_batch(client: AsyncClient) -> None:
    with sdk_calls() as calls:
        await client.submit_many([Task("empty", {"n": number}) for number in range(TASKS)])
    assert len(calls) / TASKS < 6


def test_data_without_arrays_is_not_searched_in_python() -> None:
    pytest.importorskip("numpy")
    task = Task("empty", {"rows": [{"n": number, "tags": ["a"]} for number in range(TASKS)]})
    with sdk_calls() as calls:
        task.to_wire()
    assert calls == ["Task.to_wire"]


def test_ids_that_are_generated_together_are_ordered_uuids_like_any_others() -> None:
    """There are more ids than the counter has values for one millisecond."""
    ids = [uuid7(), *uuid7s(10_000), *uuid7s(0), uuid7()]
    assert len(ids) == 10_002 and ids == sorted(set(ids))
    assert all(str(parsed := uuid.UUID(one)) == one and parsed.version == 7 for one in ids)


async def test_a_finished_attempt_is_freed_without_the_garbage_collector(url: str, client: AsyncClient) -> None:
    states: list[weakref.ref[Any]] = []

    async def work(ctx: Context, data: Any) -> None:
        ctx.log("working")
        states.append(weakref.ref(ctx._state))

    agent = Agent(url, slots=5)
    agent.add("work", work)
    gc.disable()
    try:
        async with running(agent):
            await client.submit_many([Task("work") for _ in range(5)], wait=True, timeout_s=30)
            assert [state() for state in states] == [None] * 5
    finally:
        gc.enable()


async def test_a_short_task_is_submitted_and_awaited_with_one_request(
    monkeypatch: pytest.MonkeyPatch, url: str, proxy: RecordingProxy
) -> None:
    monkeypatch.setattr(async_client, "SUBMIT_WAIT_MS", 30_000)
    async with AsyncClient(proxy.url) as client:
        agent = Agent(url)
        agent.add("empty", empty)
        async with running(agent):
            assert (await client.submit(Task("empty"), wait=True)).result == 1
        assert [request for request in proxy.requests if "/tasks/" in request] == ["POST /api/v1/tasks/distributed"]


async def test_a_task_that_outlasts_its_submit_request_is_still_awaited(url: str, proxy: RecordingProxy) -> None:
    async with AsyncClient(proxy.url) as client:
        agent = Agent(url)
        agent.add("empty", empty)
        waiting = asyncio.create_task(client.submit(Task("empty"), wait=True, timeout_s=30))
        await asyncio.to_thread(until, lambda: any(one.startswith("GET /api/v1/tasks/") for one in proxy.requests), "it waits")
        async with running(agent):
            assert (await waiting).result == 1


async def test_results_that_come_one_at_a_time_are_not_held_back_for_a_batch(
    monkeypatch: pytest.MonkeyPatch, url: str, client: AsyncClient
) -> None:
    monkeypatch.setattr(reporter, "SPACING_S", 600.0)
    agent = Agent(url)
    agent.add("empty", empty)
    async with running(agent):
        for _ in range(5):
            assert (await client.submit(Task("empty"), wait=True, timeout_s=30)).result == 1


@pytest.fixture
def default_threshold() -> Iterator[None]:
    before = gc.get_threshold()
    gc.set_threshold(2_000)
    yield
    gc.set_threshold(*before)


@pytest.mark.usefixtures("default_threshold")
def test_the_collectors_threshold_is_raised_only_while_the_agent_owns_the_process() -> None:
    seen = []

    def look(slots: int) -> None:
        with collector.room_for(slots):
            seen.append(gc.get_threshold()[0])

    look(100)
    look(9_000)
    assert gc.get_threshold()[0] == 2_000
    beside = threading.Thread(target=look, args=(100,))
    beside.start()
    beside.join()
    gc.set_threshold(300)
    look(100)
    assert seen == [7_000, 52_000, 2_000, 300]

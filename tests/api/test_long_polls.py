"""Tests polls and heartbeats that list many attempts. They are read on a thread and must not miss concurrent events."""

import asyncio
import json
import threading
import uuid
from collections.abc import Iterator
from typing import Any

import pytest

from taskquorum_server.features.agents.delivery import ROWS_ON_LOOP_MAX

from .fake import Api
from .fake_native import FakeAgentStream

HELD = [{"task_id": str(uuid.UUID(int=number + 1)), "epoch": 1} for number in range(ROWS_ON_LOOP_MAX + 1)]
NEW = "0192f3a4-b5c6-7d8e-9fa0-b1c2d3e4f506"


class SlowReads:
    """Delays the result of each agent stream read until `release` is set."""

    def __init__(self) -> None:
        self.has_read, self.release = threading.Event(), threading.Event()
        self.threads: list[threading.Thread] = []


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowReads]:
    reads, poll = SlowReads(), FakeAgentStream.poll

    def slow_poll(stream: FakeAgentStream, assignments_max: int, calls: bool) -> Any:
        result = poll(stream, assignments_max, calls)
        reads.threads.append(threading.current_thread())
        reads.has_read.set()
        assert reads.release.wait(30)
        return result

    monkeypatch.setattr(FakeAgentStream, "poll", slow_poll)
    yield reads
    reads.release.set()


async def test_an_assignment_during_the_read_ends_the_poll(api: Api, reads: SlowReads) -> None:
    api.native.agent_epochs["a"] = 3
    waiting = asyncio.create_task(api.call("POST", "/agents/a/poll", {"agent_epoch": 3, "held": HELD, "wait_ms": 60_000}))
    assert await asyncio.to_thread(reads.has_read.wait, 30)
    api.native.work = (json.dumps([{"task_id": NEW, "epoch": 1}]).encode(), b"[]")
    api.native.tell((4, "a", True, None))
    await api.native.heard()
    reads.release.set()
    assert [item["task_id"] for item in (await waiting).json["assignments"]] == [NEW]
    assert len(reads.threads) == 2 and threading.current_thread() not in reads.threads


async def test_a_newer_poll_ends_a_poll_that_is_being_read(api: Api, reads: SlowReads) -> None:
    api.native.agent_epochs["a"] = 3
    body = {"agent_epoch": 3, "held": HELD, "wait_ms": 60_000}
    older = asyncio.create_task(api.call("POST", "/agents/a/poll", {**body, "poll_seq": 1}))
    assert await asyncio.to_thread(reads.has_read.wait, 30)
    newer = asyncio.create_task(api.call("POST", "/agents/a/poll", {**body, "poll_seq": 2, "wait_ms": 0}))
    assert (await older).json["assignments"] == []
    reads.release.set()
    assert (await newer).status == 200
    assert api.native.watched["a"] == 0


async def test_a_large_heartbeat_returns_the_attempts_that_are_still_held(api: Api, reads: SlowReads) -> None:
    reads.release.set()
    api.native.work = (b"[]", json.dumps([{"kind": "revoke", **HELD[0], "reason": "lost"}]).encode())
    answer = await api.call("POST", "/agents/a/heartbeat", {"agent_epoch": 3, "held": HELD})
    assert answer.json["held"] == HELD[1:]
    assert len(reads.threads) == 1 and threading.current_thread() not in reads.threads

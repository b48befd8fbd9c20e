"""Tests the endpoint that waits for many tasks in one request."""

from __future__ import annotations

import asyncio

from .fake import Api
from .fake_native import ASSIGNED, COMPLETED, READY

IDS = [f"018f0000-0000-7000-8000-{number:012}" for number in range(3)]
RAW = [bytes.fromhex(task_id.replace("-", "")) for task_id in IDS]


async def test_a_wait_for_many_tasks_watches_one_task_at_a_time(api: Api) -> None:
    """The server always watches the last unfinished task, and returns the results in the requested order."""
    for task_id in IDS:
        api.native.put_task(task_id, ASSIGNED)
    waiting = asyncio.create_task(api.call("POST", "/tasks/wait", {"ids": IDS, "wait_ms": 9000}))
    await api.native.until(lambda: api.native.watched.get(RAW[2]))
    api.native.put_task(IDS[0], COMPLETED)
    api.native.put_task(IDS[2], COMPLETED)
    api.native.tell((3, RAW[2], COMPLETED))
    await api.native.until(lambda: api.native.watched.get(RAW[1]))
    assert (api.native.watched[RAW[2]], RAW[0] in api.native.watched) == (0, False)
    api.native.put_task(IDS[1], COMPLETED)
    api.native.tell((3, RAW[1], COMPLETED))
    answer = (await waiting).json
    assert answer["items"] == [{"id": task_id, "status": "completed", "result": {"r": 1}} for task_id in IDS]
    assert (answer["left"], answer["unknown"], api.native.watched[RAW[1]]) == (0, [], 0)


async def test_a_wait_that_times_out_counts_the_unfinished_tasks(api: Api) -> None:
    api.native.put_task(IDS[0], COMPLETED)
    api.native.put_task(IDS[1], READY)
    for wait_ms in (0, 1):
        answer = (await api.call("POST", "/tasks/wait", {"ids": IDS, "wait_ms": wait_ms})).json
        assert [item["id"] for item in answer["items"]] == IDS[:1]
        assert (answer["left"], answer["unknown"]) == (1, IDS[2:])
    assert not any(api.native.watched.values())


async def test_a_disconnect_removes_the_watch(api: Api) -> None:
    api.native.put_task(IDS[0], READY)
    waiting = asyncio.create_task(api.call("POST", "/tasks/wait", {"ids": IDS[:1], "wait_ms": 60_000}))
    await api.native.until(lambda: api.native.watched.get(RAW[0]))
    waiting.cancel()
    await api.native.until(lambda: not api.native.watched[RAW[0]])


async def test_an_empty_invalid_or_too_long_id_list_is_rejected(api: Api) -> None:
    for ids in ([], ["x"], IDS * 400):
        assert (await api.call("POST", "/tasks/wait", {"ids": ids})).status == 422


async def test_a_wait_for_any_task_returns_the_whole_tasks_that_settle_together_and_ends_its_watches(api):
    for task_id in IDS:
        api.native.put_task(task_id, ASSIGNED)
    assert (await api.call("POST", "/tasks/wait-any", {"ids": IDS, "wait_ms": 20})).json["items"] == []
    waiting = asyncio.create_task(api.call("POST", "/tasks/wait-any", {"ids": IDS, "wait_ms": 9000}))
    await api.native.until(lambda: all(map(api.native.watched.get, RAW)))
    for at in (0, 2):
        api.native.put_task(IDS[at], COMPLETED)
        api.native.tell((3, RAW[at], COMPLETED))
    wholes = [(await api.call("GET", f"/tasks/distributed/{IDS[at]}")).json for at in (0, 2)]
    assert (await waiting).json["items"] == wholes and not any(map(api.native.watched.get, RAW))
    assert (await api.call("POST", "/tasks/wait-any", {"ids": IDS, "wait_ms": 9000})).json["items"] == wholes
    assert (await api.call("POST", "/tasks/wait-any", {"ids": IDS * 34})).status == 422

"""Tests locks over HTTP. A lock is granted immediately or after a wait, and a client that disconnects gives up its request."""

import asyncio
import json
from typing import Any

import pytest

from taskquorum_server.metrics.exporter import Metrics

from .fake import Answer, Api

GRANTED = {"lock": b'{"token":7,"expires_in_ms":900,"asked":7,"holder":null,"circle":[]}'}
QUEUED = {"lock": b'{"token":0,"expires_in_ms":0,"asked":7,"holder":null,"circle":[]}'}


async def acquire(api: Api, body: Any, **headers: str) -> Answer:
    return await api.call("POST", "/locks/a%2Fb/acquire", body, **headers)


async def ask_and_leave(api: Api) -> None:
    """Requests a lock and disconnects before the outcome arrives."""
    api.native.hold = True
    _, writer = await api.open("POST", "/locks/door/acquire", {"owner": "me"})
    await api.native.until(lambda: api.native.proposed)
    writer.close()
    server = api.component(Metrics).server
    assert server is not None
    async with asyncio.timeout(5):
        while server.open_connections:
            await asyncio.sleep(0)
    api.native.release()


async def test_a_free_lock_is_granted_at_once(api: Api) -> None:
    api.native.decide = lambda name, fields: GRANTED
    answer = await acquire(api, {"owner": "me", "mode": "shared", "order": "priority", "priority": 3, "policy": "wound"})
    assert (answer.status, answer.json) == (200, {"token": 7, "expires_in_ms": 900, "revision": 7})
    expected = {
        "tenant": "default", "name": "a/b", "owner": {"name": "me"}, "ttl_ms": 30_000, "shared": True,
        "order": "priority", "priority": 3, "policy": "wound",
    }  # fmt: skip
    assert api.native.proposed[-1] == ("acquire_lock", expected)
    task = "00000000-0000-0000-0000-000000000001"
    await acquire(api, {"task_id": task, "epoch": 2})
    fields = api.native.proposed[-1][1]
    assert (fields["owner"], fields.get("ttl_ms")) == ({"task_id": task, "epoch": 2}, None), "a task's lock should have no TTL"


async def test_a_wait_ends_when_the_lock_is_granted(api: Api) -> None:
    api.native.decide = lambda name, fields: QUEUED
    asking = asyncio.create_task(acquire(api, {"owner": "me", "wait_ms": 60_000, "ttl_ms": 500}))
    await api.native.until(lambda: api.native.watched.get(7) == 1)
    api.native.tell((10, 7, 12))
    assert (await asking).json == {"token": 12, "expires_in_ms": 500, "revision": 12}
    assert api.native.watched[7] == 0


async def test_a_grant_before_the_watch_starts_is_not_missed(api: Api) -> None:
    api.native.decide = lambda name, fields: QUEUED
    api.native.turn = 12
    assert (await acquire(api, {"owner": "me", "wait_ms": 60_000})).json["token"] == 12


async def test_a_wait_that_ends_without_the_lock_names_the_holder(api: Api) -> None:
    api.native.decide = lambda name, fields: QUEUED
    api.native.turn = -1
    answer = await acquire(api, {"owner": "me", "wait_ms": 60_000})
    assert (answer.status, answer.json["code"], answer.json["holder"]["owner"]) == (409, "lock_held", "b")


async def test_a_client_that_disconnects_leaves_the_queue(api: Api) -> None:
    api.native.decide = lambda name, fields: QUEUED if name == "acquire_lock" else {}
    _, writer = await api.open("POST", "/locks/door/acquire", {"owner": "me", "wait_ms": 60_000})
    await api.native.until(lambda: api.native.watched.get(7) == 1)
    writer.close()
    await api.native.until(lambda: api.native.proposed[-1][0] == "leave_lock")
    assert api.native.proposed[-1][1] == {"tenant": "default", "name": "door", "asked": 7}
    assert api.native.watched[7] == 0


async def test_a_client_that_disconnects_before_the_outcome_does_not_keep_the_lock(api: Api) -> None:
    api.native.decide = lambda name, fields: GRANTED if name == "acquire_lock" else {}
    await ask_and_leave(api)
    await api.native.until(lambda: api.native.proposed[-1][0] == "leave_lock")


async def test_a_late_duplicate_of_a_retried_acquire_does_not_release_the_lock(api: Api) -> None:
    """This server processes the request only after the client has disconnected and acquired the lock through another server."""
    api.native.decide = lambda name, fields: {**GRANTED, "replayed": True} if name == "acquire_lock" else {}
    await ask_and_leave(api)
    await api.native.heard()
    assert (await api.call("GET", "/locks/door")).status == 200
    assert [name for name, _ in api.native.proposed] == ["acquire_lock"]


@pytest.mark.parametrize(
    ("refusal", "code", "lock", "shown"),
    [
        (40, "lock_held", {"holder": {"owner": "b"}}, {"holder": {"owner": "b"}}),
        (41, "stale_token", {"holder": None}, {"holder": None}),
        (42, "deadlock", {"circle": [{"owner": "b", "wants": "x"}]}, {"circle": [{"owner": "b", "wants": "x"}]}),
    ],
)
async def test_a_rejection_includes_the_holder_or_the_deadlock_cycle(
    api: Api, refusal: int, code: str, lock: Any, shown: Any
) -> None:
    api.native.decide = lambda name, fields: {"refusal": refusal, "detail": "no", "lock": json.dumps(lock).encode()}
    answer = await api.call("POST", "/locks/door/renew", {"token": 5})
    assert (answer.status, answer.json["code"]) == (409, code)
    assert shown.items() <= answer.json.items()


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({}, "/owner"),
        ({"owner": ""}, "/owner"),
        ({"owner": "a", "epoch": 1}, "/owner"),
        ({"epoch": 1}, "/task_id"),
        ({"task_id": "00000000-0000-0000-0000-000000000001"}, "/epoch"),
        ({"owner": "a", "ttl_ms": 99}, "/ttl_ms"),
        ({"owner": "a", "wait_ms": 60_001}, "/wait_ms"),
        ({"owner": "a", "mode": "both"}, "/mode"),
        ({"owner": "a", "token": 1}, "/token"),
    ],
)
async def test_a_bad_acquire_changes_nothing(api: Api, body: Any, field: str) -> None:
    answer = await acquire(api, body)
    assert (answer.status, answer.json["field"]) == (422, field)
    assert api.native.proposed == []


async def test_locks_can_be_read_and_listed(api: Api) -> None:
    assert (await api.call("GET", "/locks/door?tenant=t")).json["tenant"] == "t"
    listed = await api.call("GET", "/locks?limit=2")
    assert (len(listed.json["items"]), listed.json["next_cursor"], listed.json["revision"]) == (1, "next", 9)
    assert api.native.queries[-1] == {"tenant": "default", "prefix": "", "limit": 2, "count": False}

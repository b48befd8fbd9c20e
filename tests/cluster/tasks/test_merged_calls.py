"""Concurrent submits and waits of one client share requests, and each caller still gets what it would get alone."""

import asyncio
import uuid
from collections import Counter

import pytest

from taskquorum import AsyncClient, Task, TaskFailed
from taskquorum.client.transport import Link
from taskquorum.errors import InvalidError, NotFoundError, ProblemError, ServerUnreachableError
from tests.support.fleet import fleet_of

pytestmark = pytest.mark.cluster
SHARED_NODES = 1
MANY = 100


@pytest.fixture
def requests(monkeypatch):
    once, seen = Link.once, Counter()

    def counted(link, method, path, **options):
        seen[f"{method} {path}" if method == "POST" else method] += 1
        return once(link, method, path, **options)

    monkeypatch.setattr(Link, "once", counted)
    return seen


async def echo(ctx, data):
    if data == 50:
        raise TaskFailed("wrong", "not that one", retryable=False)
    return "x" * 3_000_000 if data == 60 else data


async def test_each_caller_gets_its_own_whole_task_from_few_requests(shared, requests):
    async with fleet_of(shared, echo, slots=MANY) as fleet:
        tasks = await asyncio.gather(*(fleet.run("echo", at) for at in range(MANY)))
        assert requests["POST /tasks/distributed"] <= 17 and requests["POST /tasks/wait-any"]
        assert [task.result for task in tasks if task.succeeded] == [await echo(None, at) for at in range(MANY) if at != 50]
        assert tasks[50].error["code"] == "wrong"
        assert [task.raw for task in tasks] == [(await fleet.client.get(task.id)).raw for task in tasks]


async def test_a_merged_submit_has_its_own_revision_warnings_and_error(shared, requests):
    specs = [Task("nobody", at) for at in range(MANY)]
    specs[70] = Task("nobody", dependencies=[str(uuid.uuid4())])
    async with AsyncClient(shared.servers) as client:
        found = await asyncio.gather(*map(client.submit, specs), return_exceptions=True)
        assert requests["POST /tasks/distributed"] == 17
        with pytest.raises(ProblemError) as alone:
            await client.submit(specs[70])
        assert str(found.pop(70)) == str(alone.value)
        assert [one.warnings for one in found] == [found[0].warnings] * len(found) and found[0].warnings
        assert [one.revision for one in found] == [(await client.events(one.id))[0]["revision"] for one in found]


async def test_a_merged_wait_keeps_its_timeout_its_errors_and_its_cancellation(shared, requests):
    async with AsyncClient(shared.servers) as client:
        ids = [one.id for one in await client.submit_many([Task("nobody") for _ in range(40)])]
        waits = [asyncio.create_task(client.wait(task_id)) for task_id in ids]
        await asyncio.sleep(0)
        special = client.wait(ids[0], timeout_s=0.2), client.wait(str(uuid.uuid4())), client.wait("no-id")
        errors = await asyncio.gather(*special, return_exceptions=True)
        assert [type(error) for error in errors] == [TimeoutError, NotFoundError, InvalidError]
        waits[-1].cancel()
        await client.cancel(ids[-2])
        assert (await waits[-2]).status == "cancelled" and not any(wait.done() for wait in waits[:-2])
        assert requests["POST /tasks/wait-any"]
    ended = await asyncio.gather(*waits[:-2], return_exceptions=True)
    assert {type(error) for error in ended} == {ServerUnreachableError}


async def test_calls_go_alone_if_a_proxy_rejects_the_merged_requests(shared, monkeypatch):
    once = Link.once

    async def rejecting(link, method, path, **options):
        if path == "/tasks/wait-any" or (options.get("body") or b"").startswith(b"["):
            raise NotFoundError("no such route")
        return await once(link, method, path, **options)

    monkeypatch.setattr(Link, "once", rejecting)
    async with fleet_of(shared, echo) as fleet:
        assert [task.result for task in await asyncio.gather(*(fleet.run("echo", at) for at in range(40)))] == list(range(40))


async def test_waits_for_one_task_do_not_share_its_result(shared):
    async with fleet_of(shared, echo) as fleet:
        task = await fleet.run("echo", {"list": []})
        results = [one.result for one in await asyncio.gather(*(fleet.client.wait(task.id) for _ in range(MANY)))]
    for result in results:
        result["list"].append(1)
    assert results == [{"list": [1]}] * MANY

"""Tests the client against a real node: the requests that it sends, its retries and its errors."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
import uuid
from datetime import UTC, datetime

import pytest

import taskquorum
from taskquorum import Agent, AsyncClient, Client, Dag, ServerUnreachableError, Task, errors
from taskquorum.client.task import Submitted, TaskState
from taskquorum.common.ids import uuid7
from taskquorum.common.sse import SseMessage, SseParser
from taskquorum.errors import NotFoundError, PreconditionFailedError, ProblemError
from tests.support.waiting import eventually

from .fake import fake_servers
from .proxy import RecordingProxy
from .test_agent import running


async def test_a_submit_whose_response_is_lost_is_retried_without_a_duplicate(
    url: str, proxy: RecordingProxy, task_type: str
) -> None:
    """The server accepts the task and drops the connection. The client retries with the same id, so only one task exists."""
    async with AsyncClient([proxy.url, url]) as client:
        proxy.loses_once = "/tasks/distributed"
        submitted = await client.submit(Task(task_type, {"a": 1}))
        assert proxy.requests == ["POST /api/v1/tasks/distributed"]
        assert client.link.server == url
        assert [task.id async for task in client.search(task_type=task_type)] == [submitted.id]


async def test_a_dag_whose_response_is_lost_is_submitted_once(url: str, proxy: RecordingProxy, task_type: str) -> None:
    async with AsyncClient([proxy.url, url]) as client:
        proxy.loses_once = "/tasks/distributed"
        dag = Dag()
        first = dag.add(Task(task_type))
        dag.add(Task(task_type, name="second"), after=[first])
        submitted = await client.submit(dag)
        assert set(submitted.tasks) == {f"{task_type}-0", "second"}
        assert proxy.loses_once is None
        assert {task.id async for task in client.search(task_type=task_type)} == set(submitted.tasks.values())


async def test_the_client_fails_over_from_an_unavailable_server(url: str, proxy: RecordingProxy) -> None:
    async with AsyncClient([proxy.url, url]) as client:
        proxy.is_down = True
        assert (await client.cluster_status())["leader"] == "node-1"
        assert client.link.server == url


@pytest.mark.usefixtures("three_tries")
async def test_the_client_raises_if_no_server_is_available_within_the_timeout(proxy: RecordingProxy) -> None:
    async with AsyncClient(proxy.url) as client:
        proxy.is_down = True
        with pytest.raises(ServerUnreachableError) as caught:
            await client.cluster_status()
        assert isinstance(caught.value.__cause__, ProblemError)
        assert caught.value.retryable


async def test_a_conditional_write_is_not_retried_when_its_response_is_lost() -> None:
    asked = []

    async def lose(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append(await reader.readuntil(b'{"value":1}'))
        writer.close()

    async with (
        await asyncio.start_server(lose, "127.0.0.1", 0) as server,
        AsyncClient(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}") as client,
    ):
        with pytest.raises(ServerUnreachableError, match="may or may not have been applied"):
            await client.link.call("PUT", "/state/k", json={"value": 1}, headers={"If-Match": '"1"'})
    assert len(asked) == 1


async def test_keys_round_trip_and_failed_preconditions_are_rejected(client: AsyncClient) -> None:
    first = await client.kv_put("round/trip", {"x": 1})
    assert (await client.kv_get("round/trip")).value == {"x": 1}
    await client.kv_put("round/trip", 2, if_match=first["revision"])
    with pytest.raises(PreconditionFailedError):
        await client.kv_put("round/trip", 3, if_match=first["revision"])
    with pytest.raises(PreconditionFailedError):
        await client.kv_put("round/trip", 3, if_absent=True)
    await client.kv_delete("round/trip")
    with pytest.raises(NotFoundError):
        await client.kv_get("round/trip")
    for wrong, code in (("", "invalid"), ("é" * 513, "key_too_large")):
        with pytest.raises(ProblemError) as refused:
            await client.kv_put(wrong, 1)
        assert refused.value.code == code


async def test_a_rejected_batch_item_is_returned_with_its_field(client: AsyncClient) -> None:
    good, bad = await client.submit_many([Task("echo"), Task("", extra={})])
    assert isinstance(good, Submitted)
    assert isinstance(bad, ProblemError)
    assert bad.field == "/1/task_type"
    answer = await client.submit_raw(b'[{"task_type":"echo"},{"name":"x"}]')
    assert answer.body["items"][1]["error"]["field"] == "/1/task_type"


async def test_wait_returns_the_finished_task_and_a_timeout_does_not_cancel_it(
    url: str, client: AsyncClient, task_type: str
) -> None:
    submitted = await client.submit(Task(task_type))
    with pytest.raises(TimeoutError):
        await client.wait(submitted.id, timeout_s=0.05)
    waiting = asyncio.create_task(client.wait(submitted.id))
    agent = Agent(url)
    agent.add(task_type, lambda ctx, data: [1])
    async with running(agent):
        state = await waiting
    assert state.succeeded
    assert state.result == [1]


async def test_many_tasks_are_submitted_and_waited_for_together() -> None:
    """The results are in submission order, although the tasks finish in reverse order and one task is rejected."""
    count = 2_500
    async with fake_servers() as (cluster, [server]), AsyncClient(server.url) as client:
        refused = Task("echo", extra={"task_type": None})
        running = asyncio.create_task(client.submit_many([*(Task("echo", at) for at in range(count)), refused], wait=True))
        await cluster.until(lambda: len(cluster.tasks) == count, 60)
        for task in list(cluster.tasks.values())[::-1]:
            task["status"], task["result"] = "completed", task["task_data"]
        await cluster.nudge()
        *states, problem = await running
        assert [state.result for state in states if isinstance(state, TaskState)] == list(range(count))
        assert isinstance(problem, ProblemError)
        assert len(server.requests) == 6
        with pytest.raises(NotFoundError):
            await client.wait_many([states[0].id, uuid7()])


async def test_a_wait_for_many_times_out_without_cancelling(client: AsyncClient) -> None:
    submitted = [item.id for item in await client.submit_many([Task("echo")] * 3) if isinstance(item, Submitted)]
    with pytest.raises(TimeoutError, match="3 of 3"):
        await client.wait_many(submitted, timeout_s=0.05)


def test_all_api_errors_are_exported_from_the_package() -> None:
    kinds = [kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, ProblemError)]
    assert {kind.__name__ for kind in kinds} <= set(taskquorum.__all__)


async def test_a_watch_resumes_on_another_server_when_its_server_dies(url: str, proxy: RecordingProxy) -> None:
    """Three tasks are submitted before the server stops and two afterwards. The watch yields each event once, in order."""
    async with AsyncClient([proxy.url, url]) as client:
        submitted = [await client.submit(Task("echo")) for _ in range(3)]
        stream = client.watch(kinds=["task"], from_revision=submitted[0].revision)
        seen = [await anext(stream) for _ in range(6)]
        proxy.stop()
        async with AsyncClient(url) as other:
            submitted += [await other.submit(Task("echo")) for _ in range(2)]
        seen += [await anext(stream) for _ in range(4)]
        expected = [(task.id, task.revision, kind) for task in submitted for kind in ("submitted", "ready")]
        assert [(event.id, event.revision, event.type) for event in seen] == expected
        await stream.aclose()


async def test_a_watch_misses_nothing_when_its_server_dies_before_the_first_event(
    monkeypatch: pytest.MonkeyPatch, url: str, proxy: RecordingProxy
) -> None:
    messages, feed = [], SseParser.feed

    def record(parser: SseParser, chunk: bytes) -> list[SseMessage]:
        messages.extend(parsed := feed(parser, chunk))
        return parsed

    monkeypatch.setattr(SseParser, "feed", record)
    async with AsyncClient([proxy.url, url]) as client:

        async def has_position() -> bool:
            return bool(messages)

        await client.submit(Task("echo"))
        client.link.timeout_s = 0.0  # Simulate a watch that has been idle for longer than the client's timeout.
        stream = client.watch(kinds=["task"])
        first = asyncio.ensure_future(anext(stream))
        await eventually(has_position, True)
        client.link.timeout_s = 30.0
        proxy.stop()
        async with AsyncClient(url) as other:
            submitted = await other.submit(Task("echo"))
        assert (await first).id == submitted.id
        await stream.aclose()


def test_the_synchronous_client_behaves_like_the_async_client(url: str, task_type: str) -> None:
    with Client(url) as client:
        submitted = client.submit(Task(task_type, id=uuid7()))
        assert next(client.watch(from_revision=submitted.revision)).id == submitted.id
        assert client.list(task_type=task_type, count=True).count == 1
        client.kv_put("k", 1)
        assert (client.get(submitted.id).status, client.kv_get("k").value) == ("ready", 1)


def test_a_task_serializes_only_the_fields_that_were_set() -> None:
    assert Task("t").to_wire() == {"task_type": "t"}
    wire = Task("t", [1], {"nlp": 0.5}, run_ms=5, deadline=datetime(2030, 1, 2, tzinfo=UTC), retry={"max_attempts": 1}).to_wire()
    assert wire["requirements"] == {"capabilities": {"nlp": 0.5}}
    assert wire["timeouts"] == {"run_ms": 5}
    assert wire["deadline"] == "2030-01-02T00:00:00.000000Z"
    with pytest.raises(ValueError, match="zone"):
        Task("t", deadline=datetime(2030, 1, 2)).to_wire()


def test_ids_are_version_7_and_sort_by_time() -> None:
    ids = [uuid7() for _ in range(100)]
    assert all(item[14] == "7" and item[19] in "89ab" for item in ids)
    assert ids == sorted(ids) == [str(uuid.UUID(item)) for item in ids]
    assert abs((uuid.UUID(ids[0]).int >> 80) / 1000 - time.time()) < 3_600


@pytest.mark.parametrize("cut", range(1, 9))
def test_events_are_parsed_correctly_for_any_chunk_size(cut: int) -> None:
    raw = b': comment\nid: 7\ndata: {"a":1}\n\ndata: x\r\ndata: y\r\n\r\n'
    parser, found = SseParser(), []
    for at in range(0, len(raw), cut):
        found += parser.feed(raw[at : at + cut])
    assert found == [SseMessage("7", '{"a":1}'), SseMessage(None, "x\ny")]


def test_importing_the_package_loads_nothing_heavy() -> None:
    code = (
        "import sys, taskquorum; taskquorum.Agent; "
        "heavy = {'numba', 'numpy', 'aiohttp', 'msgspec', 'typer', 'rich', 'uvloop'} & set(sys.modules); "
        "sys.exit(str(heavy) if heavy else 0)"
    )
    subprocess.run([sys.executable, "-c", code], check=True)


def test_no_module_of_the_sdk_loads_numpy_when_it_is_imported() -> None:
    # A module can load numpy without importing it, by encoding a constant with orjson. orjson loads numpy as soon as it encodes
    # an object of an unknown class.
    code = """if True:
        import importlib, pkgutil, sys
        for package in ("agent", "client", "common", "testing"):
            path = importlib.import_module(f"taskquorum.{package}").__path__
            for module in pkgutil.walk_packages(path, f"taskquorum.{package}."):
                importlib.import_module(module.name)
                assert "numpy" not in sys.modules, module.name
    """
    subprocess.run([sys.executable, "-c", code], check=True)

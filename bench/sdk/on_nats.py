"""The client and the worker for NATS JetStream, with a replicated work queue and a second replicated stream for results.

Both use JetStream's wire protocol over plain nats-py, because the library's `fetch` waits for a full batch and its
`publish_async` starts a task for each message. All leaders are moved to the server that the client and the workers connect to.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator
from typing import Any, Final

import nats
import orjson
import uvloop
from nats.aio.client import Client
from nats.aio.msg import Msg

from bench.sdk.client import SLOTS, Figures, Queue, main, tune_collector

PULL_MIN: Final = SLOTS // 4
"""A worker asks for more tasks once this many of its slots are free."""
DUPLICATE_WINDOW_NS: Final = 10 * 10**9
LEADER: Final = "nats-1"
"""The name of the server that the client and the workers connect to."""


class Publisher:
    """Publishes to streams, with any number of messages in flight."""

    def __init__(self, connection: Client) -> None:
        self._connection = connection
        self._inbox = connection.new_inbox()
        self._numbers = itertools.count()
        self._waiting: dict[str, asyncio.Future[None]] = {}

    async def start(self) -> None:
        await self._connection.subscribe(f"{self._inbox}.*", cb=self._acknowledged)

    async def publish(self, subject: str, payload: bytes, headers: dict[str, str] | None = None) -> asyncio.Future[None]:
        """Returns a future that is done when a majority of the servers have stored the message."""
        reply = f"{self._inbox}.{next(self._numbers)}"
        stored = self._waiting[reply] = asyncio.get_running_loop().create_future()
        await self._connection.publish(subject, payload, reply, headers)
        return stored

    async def _acknowledged(self, message: Msg) -> None:
        stored = self._waiting.pop(message.subject)
        if message.data and b'"error"' not in message.data:
            stored.set_result(None)
        else:
            stored.set_exception(RuntimeError(f"JetStream did not store a message: {message.data!r} {message.headers}"))


class JetStream(Queue):
    def __init__(self, connection: Client) -> None:
        self._connection = connection
        self._publisher = Publisher(connection)
        self._ids = itertools.count()
        self._results: dict[int, asyncio.Future[object]] = {}

    async def start(self, stored: int) -> None:
        common = {"num_replicas": 3, "storage": "file", "duplicate_window": DUPLICATE_WINDOW_NS}
        await self._api("STREAM.CREATE.tasks", common | {"name": "tasks", "subjects": ["tasks"], "retention": "workqueue"})
        await self._api("STREAM.CREATE.results", common | {"name": "results", "subjects": ["results"], "max_msgs": stored})
        consumer = {"durable_name": "workers", "ack_policy": "explicit"}
        await self._api("CONSUMER.CREATE.tasks.workers", {"stream_name": "tasks", "config": consumer})
        for kind, name in (("STREAM", "tasks"), ("STREAM", "results"), ("CONSUMER", "tasks.workers")):
            await self._lead_here(kind, name)
        await self._publisher.start()
        await self._connection.subscribe("finished", cb=self._finished)

    async def run(self, count: int) -> None:
        loop = asyncio.get_running_loop()
        submits, results = [], []
        for task_id in itertools.islice(self._ids, count):
            result = self._results[task_id] = loop.create_future()
            results.append(result)
            submits.append(await self._publisher.publish("tasks", orjson.dumps({"id": task_id}), {"Nats-Msg-Id": str(task_id)}))
        for submit in submits:
            await submit
        for result in results:
            assert await result == 1

    async def counters(self) -> Figures:
        return {"stored": (await self._api("STREAM.INFO.results"))["state"]["messages"]}

    async def _finished(self, message: Msg) -> None:
        outcome = orjson.loads(message.data)
        if (result := self._results.pop(outcome["id"], None)) is not None:
            result.set_result(outcome["result"])

    async def _lead_here(self, kind: str, name: str) -> None:
        for _ in range(100):
            leader = (await self._api(f"{kind}.INFO.{name}"))["cluster"].get("leader")
            if leader == LEADER:
                return
            if leader:
                await self._api(f"{kind}.LEADER.STEPDOWN.{name}", {"placement": {"preferred": LEADER}})
            await asyncio.sleep(0.2)
        raise TimeoutError(
            f"the NATS server {LEADER} did not take over the leadership of {name} in time. Run the benchmark again"
        )

    async def _api(self, subject: str, body: object = None) -> Any:
        """Sends a request to JetStream's API, and retries it while the servers are electing their leaders."""
        response: Any = None
        for _ in range(100):
            with contextlib.suppress(nats.errors.TimeoutError, nats.errors.NoRespondersError):
                message = await self._connection.request(f"$JS.API.{subject}", orjson.dumps(body) if body else b"", timeout=1)
                if "error" not in (response := orjson.loads(message.data)):
                    return response
            await asyncio.sleep(0.1)
        raise RuntimeError(f"{subject} failed: {response}")


@contextlib.asynccontextmanager
async def connect(url: str, stored: int) -> AsyncIterator[Queue]:
    async with await nats.connect(url) as connection:
        queue = JetStream(connection)
        await queue.start(stored)
        yield queue


async def empty(data: object) -> int:
    return 1


async def _work(url: str) -> None:
    connection = await nats.connect(url)
    publisher, inbox, free = Publisher(connection), connection.new_inbox(), 0

    async def pull(count: int) -> None:
        await connection.publish("$JS.API.CONSUMER.MSG.NEXT.tasks.workers", b'{"batch":%d}' % count, inbox)

    async def run(message: Msg) -> None:
        nonlocal free
        task = orjson.loads(message.data)
        outcome = orjson.dumps({"id": task["id"], "result": await empty(task)})
        await (await publisher.publish("results", outcome))
        # The client gets the result only once it is durable, but without the cost of a second consumer.
        await connection.publish("finished", outcome)
        await message.ack()
        free += 1
        if free >= PULL_MIN:
            count, free = free, 0
            await pull(count)

    async with asyncio.TaskGroup() as running:

        async def received(message: Msg) -> None:
            running.create_task(run(message))

        await publisher.start()
        await connection.subscribe(inbox, cb=received)
        tune_collector()
        await pull(SLOTS)
        await asyncio.Future()


if __name__ == "__main__":
    main(connect, lambda url: uvloop.run(_work(url)))

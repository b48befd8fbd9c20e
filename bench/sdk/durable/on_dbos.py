"""DBOS at its best: workflows start in the worker's process without a queue, on uvloop and with a tuned garbage collector.

The workers and PostgreSQL listen on Unix sockets. Programs run as coroutines and as plain functions, and the faster counts.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import sys
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import uvloop
from dbos import DBOS, DBOSClient

from bench.sdk.client import WORKERS, tune_collector
from bench.sdk.durable import programs
from bench.sdk.durable.programs import SLOTS, Message, since_ms, tokens
from tests.support.postgres import Postgres
from tests.support.process import Process
from tests.support.waiting import until

SETTINGS: Final = ("shared_buffers=256MB", "max_connections=200", "jit=off")


async def _think() -> None:
    await asyncio.sleep(60)


async def _speak(count: int) -> None:
    async for due in tokens(count):
        await DBOS.write_stream_async("text", "".join(due))


add, add_async, model, model_async, think, speak = (
    DBOS.step()(one) for one in (programs.add, programs.add_async, programs.model, programs.model_async, _think, _speak)
)


async def steps(count: int) -> int:
    number = 0
    for _ in range(count):
        number = await add_async(number)
    return number


def steps_plain(count: int) -> int:
    number = 0
    for _ in range(count):
        number = add(number)
    return number


async def timed(count: int) -> list[float]:
    took = []
    for number in range(count):
        began = time.monotonic()
        await add_async(number)
        took.append(since_ms(began))
    return took


def timed_plain(count: int) -> list[float]:
    took = []
    for number in range(count):
        began = time.monotonic()
        add(number)
        took.append(since_ms(began))
    return took


async def turns(count: int) -> int:
    messages: list[Message] = []
    for _ in range(count):
        messages.append(await model_async(messages))
    return len(messages)


def turns_plain(count: int) -> int:
    messages: list[Message] = []
    for _ in range(count):
        messages.append(model(messages))
    return len(messages)


async def wait(count: int) -> float:
    working = [asyncio.ensure_future(think()) for _ in range(count)]
    took = since_ms(await DBOS.recv_async("go", 60))
    for step in working:
        step.cancel()
    return took


async def stream(count: int) -> None:
    await speak(count)
    await DBOS.close_stream_async("text")


WORKFLOWS: Final[dict[str, Callable[[int], Any]]] = {
    one.__name__: DBOS.workflow()(one) for one in (steps, steps_plain, timed, timed_plain, turns, turns_plain, wait, stream)
}


async def work(url: str, socket: str) -> None:
    """Answers one request on each connection, in place of the application's own HTTP handler."""
    DBOS(config={"name": "bench", "system_database_url": url, "executor_id": Path(socket).name, "log_level": "WARNING"})
    DBOS.launch()
    tune_collector()
    threads, handles = ThreadPoolExecutor(SLOTS), dict[str, Any]()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            action, name, count = json.loads(await reader.readline())
            if action == "result":
                value = await handles.pop(name).get_result()
            elif action == "start":
                handle = await DBOS.start_workflow_async(WORKFLOWS[name], count)
                handles[value := handle.workflow_id] = handle
            elif name.endswith("_plain"):
                value = await asyncio.wrap_future(threads.submit(WORKFLOWS[name], count))
            else:
                value = await WORKFLOWS[name](count)
            writer.write(json.dumps(value).encode())

    await (await asyncio.start_unix_server(serve, socket, backlog=SLOTS)).serve_forever()


class Dbos:
    styles: tuple[str, ...] = ("", "_plain")

    def __init__(self, client: Any, sockets: list[Path], servers: list[int], workers: list[int]) -> None:
        self._client, self._sockets, self.servers, self.workers = client, itertools.cycle(sockets), servers, workers
        self._started_at: dict[str, Path] = {}

    async def _ask(self, socket: Path, *request: object) -> Any:
        reader, writer = await asyncio.open_unix_connection(socket)
        with contextlib.closing(writer):
            writer.write(json.dumps(request).encode() + b"\n")
            return json.loads(await reader.read())

    async def run(self, program: str, count: int) -> Any:
        return await self._ask(next(self._sockets), "run", program, count)

    async def start(self, program: str, count: int) -> str:
        run: str = await self._ask(socket := next(self._sockets), "start", program, count)
        self._started_at[run] = socket
        return run

    async def signal(self, run: str, value: float) -> None:
        await self._client.send_async(run, value, "go")

    async def result(self, run: str) -> Any:
        return await self._ask(self._started_at[run], "result", run, 0)

    def follow(self, run: str) -> AsyncIterator[str]:
        texts: AsyncIterator[str] = self._client.read_stream_async(run, "text")
        return texts


@contextlib.asynccontextmanager
async def started(directory: Path, copies: int) -> AsyncIterator[Dbos]:
    with contextlib.ExitStack() as stack:
        primary = stack.enter_context(Postgres([*SETTINGS, *["synchronous_standby_names=ANY 1 (*)"] * (copies > 1)]))
        servers = [primary, *(stack.enter_context(Postgres(SETTINGS, primary)) for _ in range(copies - 1))]
        url = f"postgresql://postgres@/bench?host={primary.directory}"
        sockets, workers = [directory / f"worker-{number}" for number in range(WORKERS)], []
        for socket in sockets:  # One after the other, because the first creates the tables.
            workers.append(
                stack.enter_context(Process([sys.executable, "-m", __name__, url, str(socket)], directory / "workers.log"))
            )
            until(socket.exists, "the worker listens", 60)
        client = DBOSClient(system_database_url=url, use_listen_notify=True, system_database_pool_size=20)
        stack.callback(client.destroy)
        yield Dbos(client, sockets, [one.pid for one in servers], [one.pid for one in workers])


if __name__ == "__main__":
    uvloop.run(work(*sys.argv[1:]))

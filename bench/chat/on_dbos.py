"""DBOS with one copy of its data, without a queue or a budget. The history is a workflow's input. As a program, it is the worker.

`dbos` writes each token to its stream. `dbos_batched` collects tokens for as long as taskquorum's agent does with 30 streams.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys
import time
from collections.abc import AsyncIterator
from typing import Any

from dbos import DBOS, DBOSClient
from openai import AsyncOpenAI

from bench.chat.workload import System, history, tokens
from bench.sdk.client import tune_collector
from bench.sdk.durable.on_dbos import SETTINGS
from taskquorum.agent.attempt.output import BATCH_MAX_S
from tests.support.postgres import Postgres
from tests.support.process import Process
from tests.support.waiting import until


@contextlib.asynccontextmanager
async def started(name: str, _users: int) -> AsyncIterator[System]:
    messages = history()
    batch_s = BATCH_MAX_S if name == "dbos_batched" else 0

    async def reply(_user: int) -> AsyncIterator[str]:
        reader, writer = await asyncio.open_unix_connection(socket)
        with contextlib.closing(writer):
            writer.write(json.dumps([messages, batch_s]).encode() + b"\n")
            workflow_id = (await reader.read()).decode()
        async for piece in client.read_stream_async(workflow_id, "text"):
            yield piece

    with contextlib.ExitStack() as stack:
        database = stack.enter_context(Postgres(SETTINGS))
        url = f"postgresql://postgres@/bench?host={database.directory}"
        socket = database.directory / "worker"
        worker = stack.enter_context(Process([sys.executable, "-m", __name__, url, str(socket)]))
        until(socket.exists, "the worker listens", 60)
        client = DBOSClient(system_database_url=url, use_listen_notify=True, system_database_pool_size=20)
        stack.callback(client.destroy)
        yield System(reply, {"agent": [worker.pid], "servers": [database.pid]})


async def work(url: str, socket: str) -> None:
    client = AsyncOpenAI()

    async def call_model(messages: list[Any], batch_s: float) -> str:
        answer = ""
        sent_count = 0
        due = 0.0
        async for token in tokens(client, messages):
            answer += token
            if time.monotonic() >= due:
                due = time.monotonic() + batch_s
                await DBOS.write_stream_async("text", answer[sent_count:])
                sent_count = len(answer)
        await DBOS.write_stream_async("text", answer[sent_count:])
        return answer

    async def chat(messages: list[Any], batch_s: float) -> str:
        answer: str = await step(messages, batch_s)
        await DBOS.close_stream_async("text")
        return answer

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            handle = await DBOS.start_workflow_async(workflow, *json.loads(await reader.readline()))
            writer.write(handle.workflow_id.encode())

    step = DBOS.step()(call_model)
    workflow = DBOS.workflow()(chat)
    DBOS(config={"name": "bench", "system_database_url": url, "log_level": "WARNING"})
    DBOS.launch()
    tune_collector()
    await (await asyncio.start_unix_server(serve, socket)).serve_forever()


if __name__ == "__main__":
    asyncio.run(work(*sys.argv[1:]))

"""Three nodes and two agents, with the default settings. All connect to the leader."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from bench.sdk.client import WORKERS
from bench.sdk.durable.programs import SLOTS, Message, add_async, model_async, since_ms, tokens
from taskquorum import Agent, AsyncClient, Context, Task, current


async def steps(ctx: Context, count: int) -> int:
    number = 0
    for _ in range(count):
        number = await ctx.step("add", add_async, number)
    return number


async def timed(ctx: Context, count: int) -> list[float]:
    took = []
    for number in range(count):
        began = time.monotonic()
        await ctx.step("add", add_async, number)
        took.append(since_ms(began))
    return took


async def turns(ctx: Context, count: int) -> int:
    messages: list[Message] = []
    for _ in range(count):
        messages.append(await ctx.step("model", model_async, messages))
    return len(messages)


async def wait(ctx: Context, count: int) -> float:
    working = [asyncio.ensure_future(ctx.step("think", asyncio.sleep, 60)) for _ in range(count)]
    took = since_ms(await ctx.wait_for_signal("go"))
    for step in working:
        step.cancel()
    return took


async def speak(count: int) -> None:
    emit = current().emit
    async for due in tokens(count):
        for token in due:
            emit(token)


async def stream(ctx: Context, count: int) -> None:
    await ctx.step("speak", speak, count)


class Taskquorum:
    styles: tuple[str, ...] = ("",)

    def __init__(self, client: AsyncClient, servers: list[int], workers: list[int]) -> None:
        self._client, self.servers, self.workers = client, servers, workers

    async def run(self, program: str, count: int) -> Any:
        return (await self._client.submit(Task(program, count), wait=True)).result

    async def start(self, program: str, count: int) -> str:
        return (await self._client.submit(Task(program, count))).id

    async def signal(self, run: str, value: float) -> None:
        await self._client.signal("go", value, task_id=run)

    async def result(self, run: str) -> Any:
        return (await self._client.wait(run)).result

    async def follow(self, run: str) -> AsyncIterator[str]:
        async for event in self._client.follow(run):
            if event.type == "text":
                yield event.text


@contextlib.asynccontextmanager
async def started(
    directory: Path, environment: Mapping[str, str], program: Sequence[str] = (), count: int = WORKERS
) -> AsyncIterator[Taskquorum]:
    """Starts a cluster of three nodes, and `count` agents with the environment variables in `environment`.

    `program` is the command that starts an agent. By default, each agent runs this module.
    """
    from bench.cluster import WarmCluster
    from tests.support.process import Process

    with WarmCluster(3) as cluster, contextlib.ExitStack() as stack:
        server = f"http://127.0.0.1:{cluster.leader().http_port}"
        command, environment = [*program] or [sys.executable, "-m", __name__], {**environment, "TASKQUORUM_SERVER": server}
        workers = [stack.enter_context(Process(command, directory / "workers.log", environment)) for _ in range(count)]
        async with AsyncClient(server) as client:
            while len((await client.agents()).items) < count:
                await asyncio.sleep(0.1)
            yield Taskquorum(client, [node.pid for node in cluster.alive], [worker.pid for worker in workers])


if __name__ == "__main__":
    agent = Agent(slots=SLOTS)
    for function in (steps, timed, turns, wait, stream):
        agent.add(function.__name__, function)
    agent.run()

"""Times the operations of a client and an agent that are next to one node. Each measurement returns rows with their seconds."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import statistics
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from time import monotonic
from typing import Any, Final

from aiohttp import web
from openai import AsyncOpenAI

from bench.distance.network import HOST
from bench.distance.systems import URLS
from taskquorum import Agent, AsyncClient, Context, Task
from taskquorum.integrations.ai_sdk import chat_stream, submit_chat
from taskquorum.integrations.openai import chat_turn, durable

Rows = list[tuple[str, float]]

PROVIDER_PORT: Final = 9300
CROWD_TASKS: Final = 15
REFILL_SLOTS: Final = 8
REFILL_TASK_S: Final = 0.1


async def timed(work: Awaitable[Any]) -> float:
    began = monotonic()
    await work
    return monotonic() - began


async def _clock() -> float:
    return monotonic()


@contextlib.asynccontextmanager
async def _serving(agent: Agent) -> AsyncIterator[None]:
    stop = asyncio.Event()
    serving = asyncio.create_task(agent.serve(stop))
    try:
        yield
    finally:
        stop.set()
        await serving


def _event(choices: list[Any], **fields: Any) -> bytes:
    chunk = {"id": "1", "object": "chat.completion.chunk", "created": 1, "model": "gpt-4o-mini", "choices": choices, **fields}
    return f"data: {json.dumps(chunk)}\n\n".encode()


class Site:
    def __init__(self, node: int, round_trip_s: float) -> None:
        self._node = node
        self._round_trip_s = round_trip_s
        self._client = AsyncClient(URLS[node])
        self._model = durable(AsyncOpenAI(base_url=f"http://{HOST}:{PROVIDER_PORT + node}", api_key="none"))
        self._budget = f"plan{node}"
        self._called_at: dict[str, float] = {}
        self._asked_at = 0.0
        self._answered_at = 0.0
        self._has_seen_token = asyncio.Event()

    @contextlib.asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        app = web.Application()
        app.router.add_post("/chat/completions", self._provider)
        runner = web.AppRunner(app)
        await runner.setup()
        await web.TCPSite(runner, HOST, PROVIDER_PORT + self._node).start()
        agent = Agent(URLS[self._node], slots=64)
        functions: list[Callable[..., Any]] = [self._start, self._steps, self._crowd, self._parent, self._chat]
        for function in functions:
            agent.add(self._type_of(function), function)
        async with self._client, self._model, _serving(agent):
            await self._client.put_budget(self._budget, {"money": "1000 USD"})
            await self.chat()  # The first request imports much of the OpenAI client.
            yield
        await runner.cleanup()

    def _type_of(self, function: Callable[..., Any]) -> str:
        return f"{function.__name__.strip('_')}{self._node}"

    async def _result(self, function: Callable[..., Any], **options: Any) -> Any:
        task = await self._client.submit(Task(self._type_of(function), **options), wait=True, timeout_s=30)
        assert task.succeeded, task
        return task.result

    # ---- tasks and steps ----

    async def _start(self, _ctx: Context, _data: None) -> float:
        return monotonic()

    async def submit(self) -> Rows:
        began = monotonic()
        started = await self._result(self._start)
        return [("submit to start", started - began), ("submit to result", monotonic() - began)]

    async def _steps(self, ctx: Context, _data: None) -> Rows:
        await ctx.step("first", _clock)
        return [
            ("step", await timed(ctx.step("plain", _clock))),
            ("step with an estimate", await timed(ctx.step("paid", _clock, estimate={"money": "0.01 USD"}))),
            ("effect", await timed(ctx.effect("effect", _clock))),
        ]

    async def steps(self) -> Rows:
        return [(row, seconds) for row, seconds in await self._result(self._steps, budget=self._budget)]

    async def _crowd(self, ctx: Context, _data: None) -> list[float]:
        async def work() -> float:
            await asyncio.sleep(random.uniform(0, 3 * self._round_trip_s))
            return monotonic()

        times = []
        for _ in range(4):
            ended = await ctx.step("work", work)
            times.append(monotonic() - ended)
        return times

    async def crowd(self) -> Rows:
        results = await asyncio.gather(*(self._result(self._crowd) for _ in range(CROWD_TASKS)))
        return [(f"step, with {CROWD_TASKS} tasks on the agent", seconds) for times in results for seconds in times]

    async def _parent(self, ctx: Context, _data: None) -> float:
        began = self._called_at.setdefault(ctx.task_id, monotonic())
        await ctx.call(Task(self._type_of(self._start)))
        return monotonic() - began

    async def call(self) -> Rows:
        return [("ctx.call", await self._result(self._parent))]

    async def refill(self) -> Rows:
        """Measures how long a slot stays empty while tasks are waiting."""
        starts: list[float] = []
        ends: list[float] = []

        async def work(_ctx: Context, _data: None) -> None:
            starts.append(monotonic())
            await asyncio.sleep(REFILL_TASK_S * random.uniform(0.5, 1.5))
            ends.append(monotonic())

        name = uuid.uuid4().hex
        agent = Agent(URLS[self._node], slots=REFILL_SLOTS)
        agent.add(name, work)
        async with _serving(agent):
            tasks = await self._client.submit_many([Task(name) for _ in range(5 * REFILL_SLOTS)])
            await self._client.wait_many([task.id for task in tasks], timeout_s=60)
        gaps = [start - end for start, end in zip(starts[REFILL_SLOTS:], ends, strict=False)]
        return [("empty slot between tasks of 100 ms", statistics.mean(gaps))]

    # ---- a chat turn ----

    async def _chat(self, ctx: Context, data: Any) -> Any:
        def request(messages: list[Any]) -> Any:
            return self._model.chat.completions.create(model="gpt-4o-mini", messages=messages, max_tokens=99, stream=True)

        return await chat_turn(ctx, data, lambda turn: turn.respond(request(turn.messages)))

    async def _provider(self, request: web.Request) -> web.StreamResponse:
        self._asked_at = monotonic()
        await request.read()
        response = web.StreamResponse(headers={"content-type": "text/event-stream"})
        await response.prepare(request)
        await response.write(_event([{"index": 0, "delta": {"content": "Hello"}}]))
        await asyncio.wait_for(self._has_seen_token.wait(), 20)
        self._answered_at = monotonic()
        usage = _event([], usage={"prompt_tokens": 9, "completion_tokens": 1, "total_tokens": 10})
        await response.write(_event([{"index": 0, "delta": {}, "finish_reason": "stop"}]) + usage + b"data: [DONE]\n\n")
        return response

    async def chat(self) -> Rows:
        body = {"message": {"id": uuid.uuid4().hex, "role": "user", "parts": [{"type": "text", "text": "Hi"}]}}
        self._has_seen_token.clear()
        began = monotonic()
        first_token_at = 0.0
        turn = await submit_chat(self._client, self._type_of(self._chat), body, session=f"user{self._node}", budget=self._budget)
        async for frames in await chat_stream(self._client, turn):
            if '"text-delta"' in frames and not first_token_at:
                first_token_at = monotonic()
                self._has_seen_token.set()
        assert first_token_at, "the reply has no text"
        return [
            ("chat: message to provider's request", self._asked_at - began),
            ("chat: message to first token", first_token_at - began),
            ("chat: last token to end of stream", monotonic() - self._answered_at),
        ]

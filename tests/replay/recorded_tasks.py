"""Task functions for the tests of recorded runs. The command line imports this module too."""

import asyncio
from collections import Counter
from dataclasses import dataclass
from typing import Any

from taskquorum import Agent, Context, Retry, Task, step
from taskquorum.integrations.models import ModelCalls, ModelRequest, ModelResult, Usage

agent = Agent(slots=8)
ran: Counter[str] = Counter()
"""How often each step's function has run in this process."""
models = ModelCalls()


def work(name: str, value: Any = None) -> Any:
    ran[name] += 1
    return value


def look_up(row: dict[str, Any]) -> Any:
    ran["look_up"] += 1
    return row["dispute_id"]


async def complete(live: Any) -> ModelResult:
    ran["model"] += 1
    return ModelResult({"text": "a draft"}, Usage(120, 30), "gpt-4o-2024-08-06")


@agent.task
async def child(ctx: Context, data: int) -> int:
    return data * 2


@agent.task(record_inputs=True)
async def support(ctx: Context, data: dict[str, Any]) -> list[Any]:
    row = await ctx.step("fetch", work, "fetch", data)
    draft = await models.run(ModelRequest("gpt-4o", [{"role": "user", "content": "Help! " * 1_000}]), complete)
    dispute = await ctx.step("look_up", look_up, row)
    await ctx.effect("refund", work, "refund", dispute)
    return [draft.response["text"], dispute, await ctx.step("close", work, "close", ctx.task_type)]


@agent.task
async def everything(ctx: Context, data: Any) -> list[Any]:
    large = await ctx.step("large", lambda: work("large", "x" * (2 << 20)))
    blob = await ctx.upload_blob(b"report")
    given = await ctx.read_blob(data["file"])
    limit = await ctx.read("limit")
    async with ctx.lock("recorded"), ctx.timeout(3600):
        both = await asyncio.gather(ctx.step("a", work, "a", limit), ctx.step("b", work, "b", ctx.task_id))
    doubled = await ctx.call(Task("child", 21))
    return [len(large), blob.size, given.decode(), both, doubled, dict(ctx.inputs), await ctx.ask("Publish?", schema={})]


@dataclass
class Order:
    item: str


@agent.task(typed=True)
def remind(ctx: Any, order: Order) -> str:
    text = ctx.step("write", work, "write", order.item)
    ctx.sleep(86_400)
    return str(ctx.step("send", work, "send", text))


def remind_checked(ctx: Any, order: dict[str, str]) -> str:
    ctx.step("check", work, "check")
    return remind(ctx, Order(**order))


@agent.task
async def rounds(ctx: Context, forgets: bool) -> int:
    for number in range(ctx.checkpoint or 0, 3):
        await ctx.step("round", work, "round", number, key=number)
        await ctx.save_checkpoint(number + 1, forget_steps=forgets)
    return int(await ctx.step("last", work, "last", await ctx.ask("How many?", schema={})))


@agent.task
async def each(ctx: Context, items: list[str]) -> list[str]:
    return [await ctx.step("item", work, "item", item) for item in items]


@step(retry=Retry(attempts=3, backoff_s=0.01))
async def flaky() -> int:
    ran["flaky"] += 1
    if ran["flaky"] % 3:
        raise ConnectionError("reset")
    return 1


@agent.task
async def retried(ctx: Context, data: Any) -> int:
    return await flaky()


@agent.task
async def pays(ctx: Context, row: dict[str, Any]) -> Any:
    return await ctx.effect("pay", look_up, row)


@agent.task
async def cleans_up(ctx: Context, data: Any) -> None:
    try:
        await ctx.sleep(86_400)
    finally:
        await ctx.step("clean", work, "clean")

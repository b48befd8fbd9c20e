"""An agent with durable functions that every SDK since b6dcb7e can run: `durable_worker.py SERVERS ID BILL`.

Each paid call appends a line to the file BILL. Most functions record some steps and then wait, and the test changes the version
during that wait. Every function ends with `finish`, whose question makes the new version replay old and new entries together.
"""

import asyncio
import sys
from pathlib import Path
from typing import Any

from taskquorum import Agent, Context, StepFailed, Task, TaskFailed

HOUR_S = 3600
agent = Agent(sys.argv[1], id=sys.argv[2], slots=16, drain_grace_s=0)
bill = Path(sys.argv[3])


def pay(item: str) -> str:
    with bill.open("a") as file:
        file.write(f"{item}\n")
    return f"paid {item}"


def times_paid(item: str) -> int:
    return bill.read_text().splitlines().count(item)


async def finish(ctx: Context, name: str, *results: Any) -> list[Any]:
    after = await ctx.step("pay", pay, f"{name} after")
    answer = await ctx.ask(f"{name} done?", schema={})
    return [*results, after, answer, await ctx.step("pay", pay, f"{name} end")]


@agent.task
async def sleeps(ctx: Context, name: str) -> list[Any]:
    await ctx.sleep(0.01)
    before = await ctx.step("pay", pay, f"{name} before")
    await ctx.sleep(HOUR_S)
    return await finish(ctx, name, before)


@agent.task
def sleeps_in_a_thread(ctx: Context, name: str) -> list[Any]:
    before = ctx.step("pay", pay, f"{name} before")
    ctx.sleep(HOUR_S)
    after = ctx.step("pay", pay, f"{name} after")
    return [before, after, ctx.ask(f"{name} done?", schema={}), ctx.step("pay", pay, f"{name} end")]


@agent.task
async def quick_child(ctx: Context, name: str) -> str:
    return await ctx.step("pay", pay, name)


@agent.task
async def slow_child(ctx: Context, name: str) -> str:
    paid = await ctx.step("pay", pay, name)
    await ctx.sleep(HOUR_S)
    return paid


@agent.task
async def awaits_children(ctx: Context, name: str) -> list[Any]:
    first = await ctx.call(Task("quick_child", f"{name} first"))
    others = await ctx.gather(Task("quick_child", f"{name} quick"), Task("slow_child", f"{name} slow"))
    return await finish(ctx, name, first, *others)


@agent.task
async def asks(ctx: Context, name: str) -> list[Any]:
    """All three questions have the same name, so their answers can be matched only by order."""
    results = []
    for number in range(3):
        answer = await ctx.ask(f"{name} question {number}?", name="go on", schema={})
        results += [answer, await ctx.step("pay", pay, f"{name} {number}")]
    return await finish(ctx, name, *results)


@agent.task
async def asks_in_a_step(ctx: Context, name: str) -> list[Any]:
    async def approved() -> list[Any]:
        inner = await ctx.step("pay", pay, f"{name} inner")
        return [inner, await ctx.ask(f"{name} allowed?", schema={})]

    return await finish(ctx, name, *await ctx.step("approved", approved))


@agent.task
async def awaits_a_signal(ctx: Context, name: str) -> list[Any]:
    before = await asyncio.gather(*(ctx.step("fetch", pay, f"{name} {key}", key=key) for key in "ab"))
    return await finish(ctx, name, *before, await ctx.wait_for_signal(name))


@agent.task
async def handles_errors(ctx: Context, name: str) -> list[Any]:
    def unreliable() -> str:
        paid = pay(f"{name} unreliable")
        if times_paid(f"{name} unreliable") == 1:
            raise ConnectionResetError("reset")
        return paid

    def declined() -> None:
        pay(f"{name} declined")
        raise TaskFailed("no_credit", "the account is empty", retryable=False)

    results = []
    for _ in range(2):
        try:
            results.append(await ctx.step("unreliable", unreliable))
        except ConnectionResetError as error:
            results.append(str(error))
    try:
        await ctx.step("declined", declined)
    except StepFailed as error:
        results.append(error.code)
    await ctx.sleep(HOUR_S)
    return await finish(ctx, name, *results)


@agent.task
async def dies_in_an_effect(ctx: Context, name: str) -> list[Any]:
    """The effect is performed but never returns. Only the next agent can complete it, by calling `verify`."""

    async def refund() -> None:
        pay(f"{name} refund")
        await asyncio.Event().wait()

    return await finish(ctx, name, await ctx.effect("refund", refund, verify=lambda: pay(f"{name} verify")))


@agent.task
async def doubts_an_effect(ctx: Context, name: str) -> list[Any]:
    """The effect is performed and then raises. It has no `verify`, so the next attempt asks a person whether it happened."""

    def refund() -> None:
        pay(f"{name} refund")
        raise TimeoutError("the response was lost")

    return await finish(ctx, name, await ctx.effect("refund", refund))


@agent.task
async def fails(ctx: Context, name: str) -> list[Any]:
    """The second step fails permanently on its first call, and succeeds after an operator retries the task."""

    def charge() -> str:
        paid = pay(f"{name} charge")
        if times_paid(f"{name} charge") == 1:
            raise TaskFailed("no_credit", "the account is empty", retryable=False)
        return paid

    return await finish(ctx, name, await ctx.step("pay", pay, f"{name} before"), await ctx.step("charge", charge))


agent.run()

"""Task functions for `isolation="process"`, which must be importable. Most of them log their actions to a file."""

import asyncio
import contextlib
import time
from pathlib import Path
from typing import Any

from taskquorum import Cancelled, Context, Retry, Task, TaskFailed
from tests.support.replaying import HOUR


def note(path: str, word: str) -> str:
    with Path(path).open("a") as file:
        file.write(word + " ")
    return word


def decline(path: str) -> None:
    note(path, "card")
    raise OSError(5, "declined")


async def echo(ctx: Context, data: Any) -> Any:
    return data


async def checkout(ctx: Context, path: str) -> list[Any]:
    async def approve(amount: int) -> Any:
        return await ctx.ask(f"Pay {amount}?", name="approval")

    try:
        await ctx.step("card", decline, path, retry=Retry(2, backoff_s=0))
    except OSError as error:
        await ctx.effect("wallet", note, path, f"wallet-{error.errno}")
    ctx.add_cost(tokens=10)
    async with ctx.open_step("block") as block:
        if not block.is_recorded:
            block.result = note(path, "block")
    child = Task(ctx.task_type[:9] + "echo", "child", cost_estimate={"tokens": 0})
    found = await asyncio.gather(ctx.step("approve", approve, 5), ctx.call(child))
    return [block.result, *found]


def vary(ctx: Context, path: str) -> None:
    ctx.step("send", note, path, f"attempt-{ctx.attempt}")
    ctx.sleep(HOUR)


async def rent(ctx: Context, path: str) -> None:
    await ctx.step("create", note, path, "create")
    try:
        await ctx.sleep(HOUR)
    finally:
        await ctx.step("destroy", note, path, "destroy")


def rent_plainly(ctx: Context, path: str) -> None:
    ctx.step("create", note, path, "create")
    try:
        ctx.sleep(HOUR)
    except Cancelled:
        ctx.step("destroy", note, path, "destroy")
        raise


async def quote_from_checkpoint(ctx: Context, key: str) -> Any:
    if ctx.checkpoint is None:
        await ctx.save_checkpoint(await ctx.read(key))
    if ctx.attempt == 1:
        raise TaskFailed("interrupted", retryable=False)
    return ctx.checkpoint


def pay_when_released(folder: str) -> None:
    until = time.monotonic() + 60
    while not Path(folder, "release").exists() and time.monotonic() < until:
        time.sleep(0.02)
    Path(folder, "paid").touch()


async def pay_late(ctx: Context, folder: str) -> None:
    with contextlib.suppress(TimeoutError):
        await ctx.effect("pay", pay_when_released, folder, timeout=0.5)


async def overrun(ctx: Context, is_stuck: bool) -> None:
    if is_stuck:
        time.sleep(60)
    await asyncio.sleep(60)


async def turn(ctx: Context, size: int) -> Any:
    earlier = await ctx.session.items(last=1)
    ctx.session.append({"file": await ctx.upload_blob(b"content"), "text": "x" * size, "big": 2**63})
    ctx.session.set_state(len(earlier))
    return ctx.session.id

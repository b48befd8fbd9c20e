"""The task functions of `taskquorum dev`'s agents: small ones to try the system with."""

from __future__ import annotations

import asyncio
from typing import Any

from taskquorum.agent.agent import Agent
from taskquorum.agent.context import Context
from taskquorum.agent.exceptions import TaskFailed
from taskquorum.client.task import Dag, Task

SLEEP_S_MAX = 3_600.0
SLEEP_STEP_S = 0.1

agent = Agent()


@agent.task("echo")
def echo(ctx: Context, data: Any) -> Any:
    """Answers with its data."""
    return data


@agent.task("sum")
def sum_inputs(ctx: Context, data: Any) -> Any:
    """The sum of the numbers in `data` (a list) and of all inputs that are numbers."""
    numbers = [*(data or []), *ctx.inputs.values()]
    return sum(number for number in numbers if isinstance(number, int | float))


@agent.task("sleep")
async def sleep(ctx: Context, data: Any) -> Any:
    """Takes `seconds` (default 1), with progress, and stops when it is cancelled."""
    seconds = min(float((data or {}).get("seconds", 1)), SLEEP_S_MAX)
    steps = max(1, int(seconds / SLEEP_STEP_S))
    for step in range(steps):
        ctx.check()
        await asyncio.sleep(seconds / steps)
        ctx.progress((step + 1) / steps)
    return {"slept": seconds}


@agent.task("fan")
async def fan(ctx: Context, data: Any) -> Any:
    """Adds `width` (default 3) children that sleep for `seconds`, and comes to what they come to."""
    given = data or {}
    await ctx.expand([Task("sleep", given, name=f"child-{number}") for number in range(int(given.get("width", 3)))])


@agent.task("plan")
def plan(ctx: Context, data: Any) -> Dag:
    """Plans the sum of `lists`: one task for each, and one for all of them."""
    lists = data["task_data"]["lists"]
    parts = [Task("sum", numbers, name=f"sum-{number}") for number, numbers in enumerate(lists)]
    return Dag([*parts, Task("sum", name="total", dependencies=[part.name or "" for part in parts])])


@agent.task("fail")
def fail(ctx: Context, data: Any) -> Any:
    """Fails with `code` (default `asked`); `attempts` failures, then it succeeds."""
    given = data or {}
    if ctx.attempt <= int(given.get("attempts", 1_000_000)):
        raise TaskFailed(str(given.get("code", "asked")), "asked to", retryable=bool(given.get("retryable", True)))
    return {"attempt": ctx.attempt}

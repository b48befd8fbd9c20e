"""The small task functions of the agents that `taskquorum dev` starts."""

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


@agent.task("echo", publish=True)
def echo(ctx: Context, data: Any) -> Any:
    """Returns the task's data unchanged."""
    return data


@agent.task("sum", publish=True)
def sum_inputs(ctx: Context, data: Any) -> Any:
    """Adds up the numbers in the list `data` and the numeric results of the task's dependencies."""
    if isinstance(data, str):
        raise TaskFailed("invalid_data", f"sum takes a list of numbers, got the text {data!r:.100}", retryable=False)
    numbers = [*(data or []), *ctx.inputs.values()]
    return sum(number for number in numbers if isinstance(number, int | float))


@agent.task("sleep", publish=True)
async def sleep(ctx: Context, data: Any) -> Any:
    """Sleeps for `seconds` (default 1), reports its progress, and stops if it is cancelled."""
    seconds = min(float((data or {}).get("seconds", 1)), SLEEP_S_MAX)
    steps = max(1, int(seconds / SLEEP_STEP_S))
    for step in range(steps):
        ctx.check()
        await asyncio.sleep(seconds / steps)
        ctx.progress((step + 1) / steps)
    return {"slept": seconds}


@agent.task("fan")
async def fan(ctx: Context, data: Any) -> Any:
    """Adds `width` (default 3) child tasks that each sleep for `seconds`. The task finishes when they do."""
    given = data or {}
    await ctx.expand([Task("sleep", given, name=f"child-{number}") for number in range(int(given.get("width", 3)))])


@agent.task("plan")
def plan(ctx: Context, data: Any) -> Dag:
    """Returns a graph that sums each of the `lists` in its own task, and then adds up those sums."""
    lists = data["task_data"]["lists"]
    parts = [Task("sum", numbers, name=f"sum-{number}") for number, numbers in enumerate(lists)]
    return Dag([*parts, Task("sum", name="total", dependencies=[part.name or "" for part in parts])])


@agent.task("fail")
def fail(ctx: Context, data: Any) -> Any:
    """Fails with the error code `code` (default `asked`). If `attempts` is given, it succeeds after that many failures."""
    given = data or {}
    if ctx.attempt <= int(given.get("attempts", 1_000_000)):
        raise TaskFailed(
            str(given.get("code", "asked")),
            "this task failed on purpose, because its type is `fail`",
            retryable=bool(given.get("retryable", True)),
        )
    return {"attempt": ctx.attempt}

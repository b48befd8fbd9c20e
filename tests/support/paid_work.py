"""An agent whose functions make a paid call and return from it when a test says so: `python -m tests.support.paid_work SERVERS`.

Each function exists for every way of running one: async or plain, and in the agent's process or isolated. The test and the
functions communicate through files in a folder: `<name>.bill` has one line for each call, `return` lets the calls return, and
`mended` ends the functions that watch their lease.
"""

import asyncio
import sys
import time
from pathlib import Path
from typing import Any

from taskquorum import Agent, Context

KINDS = ("async", "plain", "async-process", "plain-process")
POLL_S = 0.05
POLLS_MAX = 6_000


def bill(folder: str | Path, name: str) -> Path:
    return Path(folder, f"{name}.bill")


def charge(data: dict[str, Any]) -> str:
    """Returns a text of the requested size. It differs from task to task, so that no two tasks share a blob."""
    with bill(data["folder"], data["name"]).open("a") as file:
        file.write("paid\n")
    return str(data["name"]).ljust(data["size"], ".")


def call_model(data: dict[str, Any]) -> str:
    text = charge(data)
    for _ in range(POLLS_MAX):
        if Path(data["folder"], "return").exists():
            return text
        time.sleep(POLL_S)
    raise TimeoutError("the test never let the call return")


async def call_model_async(data: dict[str, Any]) -> str:
    return await asyncio.to_thread(call_model, data)


def plain(ctx: Context, data: dict[str, Any]) -> int:
    if data["does"] in ("step", "effect"):
        return len(getattr(ctx, data["does"])("model", call_model, data))
    text = ctx.step("model", charge, data)
    Path(data["folder"], f"{data['name']}.watches").touch()
    for _ in range(POLLS_MAX):
        if Path(data["folder"], "mended").exists():
            return len(text)
        if data["does"] == "wait":
            ctx.wait(POLL_S)
        else:
            ctx.check()
            time.sleep(POLL_S)
    raise TimeoutError("the test never ended the outage")


async def coroutine(ctx: Context, data: dict[str, Any]) -> int:
    if data["does"] in ("step", "effect"):
        return len(await getattr(ctx, data["does"])("model", call_model_async, data))
    text = await ctx.step("model", charge, data)
    Path(data["folder"], f"{data['name']}.watches").touch()
    for _ in range(POLLS_MAX):
        if Path(data["folder"], "mended").exists():
            return len(text)
        ctx.check()
        await asyncio.sleep(POLL_S)
    raise TimeoutError("the test never ended the outage")


if __name__ == "__main__":
    agent = Agent(sys.argv[1], slots=32, drain_grace_s=0)
    for kind in KINDS:
        agent.add(kind, plain if "plain" in kind else coroutine, isolation="process" if "process" in kind else "thread")
    agent.run()

"""An agent that behaves the same with the SDK of every version: `worker.py SERVERS ID`."""

import sys
from typing import Any

from taskquorum import Agent

agent = Agent(sys.argv[1].split(","), id=sys.argv[2], slots=8)


@agent.task("double")
async def double(ctx: Any, data: Any) -> Any:
    return data * 2


@agent.task("plain")
def plain(ctx: Any, data: Any) -> Any:
    ctx.log("a line")
    ctx.progress(0.5)
    return {"inputs": sorted(ctx.inputs.values()), "data": data}


@agent.task("resumes")
async def resumes(ctx: Any, data: Any) -> Any:
    """Saves a checkpoint and fails. The next attempt returns the checkpoint."""
    if ctx.checkpoint is None:
        ctx.save_checkpoint({"at": 3})
        raise ConnectionError("once")
    return ctx.checkpoint


@agent.task("asks")
async def asks(ctx: Any, data: Any) -> Any:
    return [await ctx.ask("First?", schema={}), await ctx.ask("Second?", schema={})]


agent.run()

"""Task functions for test_process.py. They live in this module so that an isolated child process can import them."""

from __future__ import annotations

import asyncio
import ctypes
import os
import time
from typing import Any

from taskquorum import Context


def crash(ctx: Context, data: Any) -> None:
    ctx.log("about to crash")
    ctypes.string_at(0)


def leave(ctx: Context, data: Any) -> None:
    os._exit(3)


async def talk(ctx: Context, data: Any) -> Any:
    ctx.progress(0.5, "half")
    await ctx.save_checkpoint({"at": data})
    ctx.log("saved")
    ctx.add_cost(tokens=3)
    ctx.check()
    return {"pid": os.getpid(), "checkpoint": ctx.checkpoint, "inputs": dict(ctx.inputs)}


async def sleep(ctx: Context, data: Any) -> str:
    ctx.progress(0.1)
    try:
        await asyncio.sleep(60)
    except asyncio.CancelledError:
        ctx.log("interrupted")
        raise
    return "slept"


def hold_interpreter(ctx: Context, data: Any) -> None:
    """Blocks while holding the GIL, as some C extensions do, so that nothing else can run in the process."""
    ctx.progress(0.1)
    time.sleep(0.2)
    ctypes.PyDLL(None).usleep(60_000_000)


def unpickled(ctx: Context, data: Any) -> Any:
    return {1, 2, 3}

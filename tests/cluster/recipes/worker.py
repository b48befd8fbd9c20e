"""The task function of the recipes' agents. Each paid step adds a line to the file `bill` in the task's folder."""

import asyncio
from pathlib import Path
from typing import Any

from taskquorum import Context

STEPS = ("draft", "review")
STEP_S = 0.1
HOLD_S = 300


def charge(folder: str, line: str) -> None:
    with Path(folder, "bill").open("a") as bill:
        bill.write(f"{line}\n")


async def call_model(order: dict[str, Any], step: str) -> str:
    """Charges for the call. The last call of a held order returns only once the file `release` exists."""
    charge(order["folder"], f"{order['name']}/{step}")
    await asyncio.sleep(STEP_S)
    if order["is_held"] and step == STEPS[-1]:
        async with asyncio.timeout(HOLD_S):
            while not await asyncio.to_thread(Path(order["folder"], "release").exists):
                await asyncio.sleep(STEP_S)
    return step


async def write(ctx: Context, order: dict[str, Any]) -> list[str]:
    return [order["name"], *[await ctx.step(step, call_model, order, step) for step in STEPS]]

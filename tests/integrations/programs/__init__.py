"""The agents that `tests.integrations.kills` runs, one module for each client and adapter, and the tools that they share.

A module defines the task function `run(ctx, prompt)`, which may be async or plain. It sends the prompt to `OPENAI_MODEL` or
`ANTHROPIC_MODEL` with the quota `QUOTA`, offers the three tools below under these names, and returns the model's last text. The
environment points the clients at the fake provider.
"""

import asyncio
import os
import uuid

import taskquorum

QUOTA = "provider"
TOOL_LOG_VARIABLE = "KILLS_TOOL_LOG"
TOOL_S = 0.06


async def weather(turn: int) -> str:
    """Returns the weather."""
    return await _work("weather", turn, TOOL_S / 2)


async def traffic(turn: int) -> str:
    """Returns the traffic."""
    return await _work("traffic", turn, TOOL_S)


async def approve(turn: int) -> str:
    """Asks a person for approval."""
    return "approved" if await taskquorum.current().ask(f"May turn {turn} continue?") else "declined"


def log_run(name: str, turn: int) -> str:
    """Logs that a tool has started, and returns a result that is different for every run."""
    result = f"run-{uuid.uuid4().hex}"
    with open(os.environ.get(TOOL_LOG_VARIABLE, os.devnull), "a") as log:
        log.write(f"{name}-{turn} {result}\n")
    return result


async def _work(name: str, turn: int, seconds: float) -> str:
    result = log_run(name, turn)
    await asyncio.sleep(seconds)
    return result

"""The agent that pool trials run as a job. It writes what it does to the file that POOL_TRIAL_JOURNAL names."""

import asyncio
import json
import os
import time
from pathlib import Path
from typing import Any

from taskquorum import Agent, Context

STEPS = 3
agent = Agent()


def note(event: str, **fields: Any) -> None:
    with Path(os.environ["POOL_TRIAL_JOURNAL"]).open("a") as journal:
        journal.write(json.dumps({"event": event, "pid": os.getpid(), "time": time.time(), **fields}) + "\n")


def process_age_s() -> float:
    started = int(Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19]) / os.sysconf("SC_CLK_TCK")
    return time.clock_gettime(time.CLOCK_BOOTTIME) - started


@agent.task
async def work(ctx: Context, data: dict[str, Any]) -> int:
    """Runs its steps. The last one waits until the file `gate` exists, so that a trial controls how long agents stay busy."""
    note("task", task=ctx.task_id)

    async def run(number: int) -> int:
        note("step", task=ctx.task_id, step=number)
        await asyncio.sleep(data["step_s"])
        async with asyncio.timeout(600):
            while number == STEPS - 1 and not await asyncio.to_thread(os.path.exists, data["gate"]):
                await asyncio.sleep(0.1)
        return number

    total = 0
    for number in range(STEPS):
        total += await ctx.step(f"step-{number}", run, number)
        note("recorded", task=ctx.task_id, step=number)
    return total


note("process", age_s=process_age_s(), agent=os.environ["TASKQUORUM_AGENT_ID"])

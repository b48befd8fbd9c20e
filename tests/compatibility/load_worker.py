"""An agent for rolling_upgrade.py that every SDK since b6dcb7e can run: `load_worker.py SERVERS ID BILL`.

Each paid call appends its name, its start time and the agent's id to the file BILL.
"""

import asyncio
import logging
import os
import sys
import time

from taskquorum import Agent, Context

CALL_S = 0.25
logging.basicConfig(format=f"%(asctime)s agent {sys.argv[2]}: %(message)s")
agent = Agent(sys.argv[1], id=sys.argv[2], slots=256)
bill = os.open(sys.argv[3], os.O_WRONLY | os.O_APPEND)


async def call_model(name: str) -> str:
    os.write(bill, f"{name} {time.time()} {sys.argv[2]}\n".encode())
    await asyncio.sleep(CALL_S)
    return name


@agent.task
async def two_steps(ctx: Context, number: int) -> list[str]:
    return [await ctx.step("draft", call_model, f"{number}-draft"), await ctx.step("review", call_model, f"{number}-review")]


agent.run()

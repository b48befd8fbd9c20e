"""Submits forty questions with a token budget that is enough for about ten of them.

Each task declares its expected cost, and the cluster starts only as many tasks as the budget can pay for. The other tasks fail
with `budget_exhausted`.

Start a cluster with `taskquorum dev`, then run `python examples/budgeted_fan_out.py [SERVER]`.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import sys
from typing import Any

from taskquorum import Agent, AsyncClient, BudgetExhausted, Context, ProblemError, Task

QUESTIONS = 40
BUDGET = {"tokens": 10_000}
ESTIMATE = {"tokens": 900}


async def ask(ctx: Context, question: int) -> dict[str, Any]:
    """Simulates a model call. Every third reply exceeds the estimate, so the task reserves more tokens before it continues."""
    ctx.add_cost(tokens=800)
    if question % 3:
        return {"answer": question * question}
    try:
        await ctx.spend(tokens=500)
    except BudgetExhausted:
        return {"answer": question * question, "cut": True}
    ctx.add_cost(tokens=600)
    return {"answer": question * question, "because": "…"}


async def main(server: str) -> dict[str, Any]:
    agent, stop = Agent(server, slots=4), asyncio.Event()
    agent.add("ask", ask)
    working = asyncio.create_task(agent.serve(stop))
    async with AsyncClient(server) as client:
        with contextlib.suppress(ProblemError):
            # Delete the budget of an earlier run, so that this run starts with nothing spent.
            await client.delete_document("budgets", "survey")
        await client.put_budget("survey", BUDGET)
        tasks = [Task("ask", question, budget="survey", cost_estimate=ESTIMATE) for question in range(QUESTIONS)]
        submitted = [await client.submit(task) for task in tasks]
        ended = [await client.wait(task.id) for task in submitted]
        spent = (await client.budget("survey"))["units"]["tokens"]
    stop.set()
    await working
    stopped = [task for task in ended if task.error and task.error["code"] == "budget_exhausted"]
    answered = [task for task in ended if task.succeeded]
    return {"answered": len(answered), "stopped": len(stopped), "spent": spent["spent"], "limit": spent["limit"]}


if __name__ == "__main__":
    print(json.dumps(asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:8080"))))

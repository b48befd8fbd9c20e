"""A support agent, written with the OpenAI Agents SDK, that checks an order and pays a refund once a person has approved it.

Install `taskquorum[openai-agents]` and set `OPENAI_API_KEY`. Start a cluster with `taskquorum dev`, then run
`python examples/openai_agents_refund.py [SERVER]`.

This program approves every request itself. A real person would use the dashboard or `taskquorum input`.
"""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Any

from agents import Agent, Runner, function_tool

import taskquorum
from taskquorum import AsyncClient, Context, Task
from taskquorum.integrations.openai_agents import make_runs_durable

make_runs_durable(quota="openai")


@function_tool
async def check_order(order: int) -> str:
    """Returns the condition of an order."""
    return await taskquorum.current().call(Task("inspect_order", order), returns=str)


def pay_back(order: int) -> str:
    return f"Order {order} was refunded."  # Call your payment provider here.


@function_tool(needs_approval=True)
async def refund(order: int) -> str:
    """Pays the refund for an order."""
    return await taskquorum.current().effect("refund", pay_back, order)


agent = Agent(name="support", instructions="Check an order before you refund it.", model="gpt-4o", tools=[check_order, refund])


async def inspect_order(ctx: Context, order: int) -> str:
    """Runs as a child task, so it could run on an agent that has access to the warehouse."""
    return f"Order {order} arrived damaged."


async def support(ctx: Context, request: str) -> str:
    result = Runner.run_streamed(agent, request)
    async for _ in result.stream_events():
        pass  # The tokens reach the task's watchers without any code here.
    return str(result.final_output)


async def main(server: str) -> dict[str, Any]:
    worker, stop = taskquorum.Agent(server), asyncio.Event()
    worker.add("support", support)
    worker.add("inspect_order", inspect_order)
    working = asyncio.create_task(worker.serve(stop))
    approved = []
    async with AsyncClient(server) as client:
        await client.put_quota("openai", requests_per_minute=500)
        submitted = await client.submit(Task("support", "Please refund order 7 if it is damaged.", max_cost="0.50 USD"))
        while not (task := await client.wait(submitted.id, until="input_required")).ended:
            approved.append(task.questions[0]["prompt"])
            await client.give_input(task.id, True, question=task.questions[0]["id"])
    stop.set()
    await working
    return {"approved": approved, "reply": task.result, "error": task.error}


if __name__ == "__main__":
    print(json.dumps(asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:8080"))))

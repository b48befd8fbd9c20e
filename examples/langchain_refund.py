"""A support agent, written with LangChain, that checks an order and pays a refund once a person has approved it.

Install `taskquorum[langchain]` and `langchain-openai`, and set `OPENAI_API_KEY`. Start a cluster with `taskquorum dev`, then run
`python examples/langchain_refund.py [SERVER]`.

This program approves every request itself. A real person would use the dashboard or `taskquorum input`.
"""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Any

from langchain.agents import create_agent

import taskquorum
from taskquorum import Agent, AsyncClient, Context, Task
from taskquorum.integrations.langchain import DurableMiddleware


async def check_order(order: int) -> str:
    """Returns the condition of an order."""
    return await taskquorum.current().call(Task("inspect_order", order), returns=str)


def pay_back(order: int) -> str:
    return f"Order {order} was refunded."  # Call your payment provider here.


async def refund(order: int) -> str:
    """Pays the refund for an order."""
    ctx = taskquorum.current()
    if not await ctx.ask(f"Refund order {order}?", match=order):
        return "The refund was declined."
    return await ctx.effect("refund", pay_back, order)


agent = create_agent(
    "openai:gpt-4o",
    [check_order, refund],
    system_prompt="Check an order before you refund it.",
    middleware=[DurableMiddleware(quota="openai")],
)


async def inspect_order(ctx: Context, order: int) -> str:
    """Runs as a child task, so it could run on an agent that has access to the warehouse."""
    return f"Order {order} arrived damaged."


async def support(ctx: Context, request: str) -> str:
    state = await agent.ainvoke({"messages": [{"role": "user", "content": request}]})
    return str(state["messages"][-1].text)


async def main(server: str) -> dict[str, Any]:
    worker, stop = Agent(server), asyncio.Event()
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

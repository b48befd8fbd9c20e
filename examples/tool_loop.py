"""A tool loop on the plain OpenAI client that survives crashes, shares a rate limit and stays within half a dollar.

Install `taskquorum[openai]` and set `OPENAI_API_KEY`. Start a cluster with `taskquorum dev`, then run
`python examples/tool_loop.py [SERVER]`.

This program approves every request itself. A real person would use the dashboard or `taskquorum input`.
"""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Any

from openai import AsyncOpenAI

import taskquorum
from taskquorum import Agent, AsyncClient, Context, Task, TaskFailed
from taskquorum.integrations.openai import durable

TURNS_MAX = 10


@taskquorum.step
async def get_weather(city: str) -> str:
    return f"It is sunny in {city}."


@taskquorum.step
async def book_hotel(city: str) -> str:
    is_approved = await taskquorum.current().ask(f"Book a hotel in {city}?")
    return "The hotel is booked." if is_approved else "The booking was declined."


TOOLS = {"get_weather": get_weather, "book_hotel": book_hotel}
PARAMETERS = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
OFFERED: Any = [{"type": "function", "function": {"name": name, "parameters": PARAMETERS}} for name in TOOLS]

openai = durable(AsyncOpenAI(), quota="openai")


async def plan_trip(ctx: Context, wish: str) -> str | None:
    messages: list[Any] = [{"role": "user", "content": wish}]
    for _ in range(TURNS_MAX):
        response = await openai.chat.completions.create(model="gpt-4o", messages=messages, tools=OFFERED)
        message = response.choices[0].message
        if not (calls := message.tool_calls):
            return message.content
        results = await asyncio.gather(*(TOOLS[call.function.name](**json.loads(call.function.arguments)) for call in calls))
        messages.append(message)
        messages += [{"role": "tool", "tool_call_id": call.id, "content": one} for call, one in zip(calls, results, strict=True)]
    raise TaskFailed("too_many_turns", f"the model has not finished after {TURNS_MAX} turns", retryable=False)


async def main(server: str) -> dict[str, Any]:
    agent, stop, approved = Agent(server), asyncio.Event(), []
    agent.add("plan_trip", plan_trip)
    working = asyncio.create_task(agent.serve(stop))
    async with AsyncClient(server) as client, openai:
        await client.put_quota("openai", requests_per_minute=500)
        submitted = await client.submit(Task("plan_trip", "Book a hotel in Paris if it is sunny there.", max_cost="0.50 USD"))
        while not (task := await client.wait(submitted.id, until="input_required")).ended:
            approved.append(task.questions[0]["prompt"])
            await client.give_input(task.id, True, question=task.questions[0]["id"])
    stop.set()
    await working
    return {"approved": approved, "reply": task.result, "error": task.error}


if __name__ == "__main__":
    print(json.dumps(asyncio.run(main(sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:8080"))))

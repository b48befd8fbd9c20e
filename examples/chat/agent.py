"""The agent of the chat example: a support assistant that asks for approval before it refunds an order.

Install `taskquorum[openai]`, set OPENAI_API_KEY, and run `python agent.py` while `taskquorum dev` is running.
"""

import json
import os

from openai import AsyncOpenAI

from taskquorum import Agent, Context
from taskquorum.integrations.openai import durable

MODEL = os.environ.get("CHAT_MODEL", "gpt-4o-mini")
TURNS_MAX = 10
INSTRUCTIONS = {"role": "system", "content": "You are the support assistant of a shop. You can refund orders."}
REFUND = {
    "type": "function",
    "function": {
        "name": "refund",
        "description": "Refunds an order.",
        "parameters": {"type": "object", "properties": {"order": {"type": "string"}}, "required": ["order"]},
    },
}

agent = Agent(strict_replay=True)
openai = durable(AsyncOpenAI())


def refund(order: str) -> str:
    return f"Order {order} was refunded."  # Call your payment provider here.


async def refund_if_approved(ctx: Context, order: str) -> str:
    if not await ctx.ask(f"Refund order {order}?", schema={"type": "boolean"}):
        return "The refund was declined."
    outcome = await ctx.effect("refund", refund, order)
    ctx.emit(outcome, kind="tool")
    return outcome


@agent.task
async def chat(ctx: Context, history: list[dict]) -> str:
    """Replies to the last message. The wrapped client records each model call and streams its text to followers."""
    messages = [INSTRUCTIONS, *history]
    for _ in range(TURNS_MAX):
        async with openai.chat.completions.stream(model=MODEL, messages=messages, tools=[REFUND]) as stream:
            message = (await stream.get_final_completion()).choices[0].message
        if not message.tool_calls:
            return message.content or ""
        calls = [
            {"id": call.id, "type": "function", "function": {"name": call.function.name, "arguments": call.function.arguments}}
            for call in message.tool_calls
        ]
        messages.append({"role": "assistant", "content": message.content, "tool_calls": calls})
        for call in message.tool_calls:
            outcome = await refund_if_approved(ctx, json.loads(call.function.arguments)["order"])
            messages.append({"role": "tool", "tool_call_id": call.id, "content": outcome})
    return "I could not finish this request."


if __name__ == "__main__":
    agent.run()

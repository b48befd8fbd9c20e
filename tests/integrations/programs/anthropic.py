"""A tool loop on the wrapped `anthropic` client. Every second turn is streamed."""

import asyncio
from typing import Any

from anthropic import AsyncAnthropic

from taskquorum import Context
from taskquorum.integrations.anthropic import durable
from tests.integrations.fake_provider import ANTHROPIC_MODEL
from tests.integrations.programs import QUOTA, approve, traffic, weather

TOOLS = {tool.__name__: tool for tool in (weather, traffic, approve)}
OFFERED = [{"name": name, "input_schema": {"type": "object", "properties": {"turn": {"type": "integer"}}}} for name in TOOLS]


async def run(ctx: Context, prompt: str) -> str:
    messages: list[Any] = [{"role": "user", "content": prompt}]
    request: Any = {"model": ANTHROPIC_MODEL, "max_tokens": 500, "messages": messages, "tools": OFFERED}
    async with durable(AsyncAnthropic(), quota=QUOTA) as client:
        for turn in range(1_000):
            if turn % 2:
                async with client.messages.stream(**request) as stream:
                    message = await stream.get_final_message()
            else:
                message = await client.messages.create(**request)
            if not (calls := [block for block in message.content if block.type == "tool_use"]):
                break
            results = await asyncio.gather(*(ctx.step(call.name, TOOLS[call.name], **call.input) for call in calls))
            blocks = [
                {"type": "tool_result", "tool_use_id": call.id, "content": result}
                for call, result in zip(calls, results, strict=True)
            ]
            messages += [{"role": "assistant", "content": message.content}, {"role": "user", "content": blocks}]
    return message.content[0].text

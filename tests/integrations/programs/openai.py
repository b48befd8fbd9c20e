"""A tool loop on the wrapped `openai` client. Every second turn is streamed."""

import asyncio
import json
from typing import Any

from openai import AsyncOpenAI

from taskquorum import Context
from taskquorum.integrations.openai import durable
from tests.integrations.fake_provider import OPENAI_MODEL
from tests.integrations.programs import QUOTA, approve, traffic, weather

TOOLS = {tool.__name__: tool for tool in (weather, traffic, approve)}
SCHEMA = {"type": "object", "properties": {"turn": {"type": "integer"}}}
OFFERED = [{"type": "function", "function": {"name": name, "parameters": SCHEMA}} for name in TOOLS]


async def run(ctx: Context, prompt: str) -> str:
    messages: list[Any] = [{"role": "user", "content": prompt}]
    request: Any = {"model": OPENAI_MODEL, "messages": messages, "tools": OFFERED}
    async with durable(AsyncOpenAI(), quota=QUOTA) as client:
        for turn in range(1_000):
            if turn % 2:
                async with client.chat.completions.stream(**request) as stream:
                    message = (await stream.get_final_completion()).choices[0].message
            else:
                message = (await client.chat.completions.create(**request)).choices[0].message
            if not (calls := message.tool_calls):
                break
            steps = [ctx.step(one.function.name, TOOLS[one.function.name], **json.loads(one.function.arguments)) for one in calls]
            messages.append(message)
            for call, result in zip(calls, await asyncio.gather(*steps), strict=True):
                messages.append({"role": "tool", "tool_call_id": call.id, "content": result})
    return message.content

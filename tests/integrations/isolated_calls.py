"""A task function for an isolated process, which imports this module."""

import asyncio

import openai

from taskquorum.integrations.openai import durable


async def call_ten_times(ctx, data):
    async def call(prompt):
        reply = await durable(client).chat.completions.create(model="gpt-5", messages=[{"role": "user", "content": prompt}])
        return reply.choices[0].message.content

    async with openai.AsyncOpenAI() as client:
        replies = await asyncio.gather(*(call(str(number)) for number in range(10)))
    return {"replies": replies, "machine_version": ctx._state.requests.machine_version}

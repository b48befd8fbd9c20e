"""The columns of loops around a wrapped client. The task type selects the API."""

import asyncio
import functools
import os
import sys

from anthropic import AsyncAnthropic
from openai import AsyncOpenAI

from taskquorum.integrations import anthropic, openai
from tests.typescript.chat_agents.common import (
    audit,
    cite,
    credit,
    escalate,
    has_fewer_tools,
    instructions,
    lookup,
    masked,
    refund,
    serve,
)

API = sys.argv[1].removesuffix("-loop")
gpt = openai.durable(AsyncOpenAI(), retry=1)
claude = anthropic.durable(AsyncAnthropic(base_url=os.environ["OPENAI_BASE_URL"], api_key="none"), retry=1)
chat_turn = anthropic.chat_turn if API == "anthropic" else functools.partial(openai.chat_turn, api=API)


def create(messages, tools=()):
    common = {"model": "gpt-4o", "stream": True, "tools": [{"name": name, "description": "Takes an order."} for name in tools]}
    if API == "anthropic":
        return claude.messages.create(system=instructions(), messages=messages, max_tokens=2_000, **common)
    if API == "responses":
        return gpt.responses.create(instructions=instructions(), input=messages, max_output_tokens=2_000, **common)
    system = {"role": "system", "content": instructions()}
    return gpt.chat.completions.create(messages=[system, *messages], max_tokens=2_000, **common)


async def ask_delegate(prompt):
    pieces = []
    async for event in await create([{"role": "user", "content": prompt}]):
        match event.to_dict(warnings=False):
            case {"choices": [{"delta": {"content": text}}]} | {"delta": {"text": text}} | {"delta": str(text)}:
                pieces.append(text)
    return "".join(pieces)


async def consult(order):
    return await ask_delegate("Is this fraud?")


TOOLS = {tool.__name__: tool for tool in (lookup, refund, credit, escalate, cite, consult)}


async def use_tool(turn, call):
    if call.tool not in TOOLS or not isinstance(call.input["order"], int):
        turn.reject(call, "The call is invalid.")
    elif call.tool not in ("refund", "credit") or await turn.approve(call):
        await turn.run(call, TOOLS[call.tool], call.input["order"])


async def reply(processor, turn):
    if processor == "reject":
        raise ValueError("The guardrail has tripped.")
    if processor == "act":
        await audit()
    tools = [name for name in TOOLS if name != "consult" or not has_fewer_tools()]
    if processor == "summarise":
        summary = await ask_delegate(f"Summarise {len(turn.messages)} messages.")
        turn.messages = [{"role": "system", "content": summary}, turn.messages[-1]]
    while await turn.respond(create(masked(turn.messages) if processor == "mask" else turn.messages, tools)):
        await asyncio.gather(*(use_tool(turn, call) for call in turn.calls))


serve(lambda ctx, data, processor, **options: chat_turn(ctx, data, functools.partial(reply, processor), **options), ask_delegate)

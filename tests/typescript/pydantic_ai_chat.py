"""The Pydantic AI agent of typescript/test/turns. The test serves its model and does the work of its tools."""

import os
from dataclasses import replace

import aiohttp
from pydantic_ai import Agent
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.messages import ModelRequest, SystemPromptPart, UserPromptPart

import taskquorum
from taskquorum.integrations.pydantic_ai import TaskquorumDurability, chat_turn


def new_agent(name):
    agent = Agent(
        "openai-chat:gpt-4o",
        name=name,
        model_settings={"max_tokens": 2_000},
        capabilities=[TaskquorumDurability(stream=True, retry=1)],
    )
    agent.system_prompt(lambda: f"Chat {taskquorum.current().session.id}")
    return agent


assistant = new_agent("assistant")
delegate = new_agent("delegate")
worker = taskquorum.Agent(strict_replay=True, fail_on_warnings=True, slots=32)


async def work(tool):
    body = {"session": taskquorum.current().session.id, "tool": tool}
    async with aiohttp.request("POST", f"{os.environ['OPENAI_BASE_URL']}/tool", json=body) as response:
        return await response.text()


@assistant.tool_plain
async def lookup(order: int) -> str:
    return await work("lookup")


@assistant.tool_plain(requires_approval=True)
async def refund(order: int) -> str:
    return await taskquorum.current().effect("refund", work, "refund")


@assistant.tool_plain(requires_approval=True)
async def credit(order: int) -> str:
    return await taskquorum.current().effect("credit", work, "credit")


@assistant.tool_plain
async def consult(order: int) -> str:
    return (await delegate.run("Is this fraud?")).output


@assistant.tool_plain
async def escalate(order: int) -> bool:
    return await taskquorum.current().ask("May we?", name="manager")


async def summarise(messages):
    summary = await delegate.run(f"Summarise {len(messages)} messages.")
    return [ModelRequest([SystemPromptPart(summary.output)]), messages[-1]]


def mask(messages):
    def masked(part):
        return replace(part, content=part.content.replace("4111", "****")) if isinstance(part, UserPromptPart) else part

    return [replace(message, parts=[masked(part) for part in message.parts]) for message in messages]


def reject(messages):
    raise ValueError("The guardrail has tripped.")


async def chat(ctx, data):
    processor = {"summarise": summarise, "mask": mask, "reject": reject}.get(data.get("processor"))
    if data.get("before"):
        await ctx.step("before", work, "before")
    reply = await chat_turn(
        ctx,
        data,
        assistant,
        turns=data.get("turns", 20),
        asks_page=["refund"],
        outputs=["refund"],
        stop_charges_estimate=data.get("stopChargesEstimate", False),
        capabilities=[ProcessHistory(processor)] if processor else [],
    )
    if data.get("after"):
        await ctx.step("after", work, "after")
    return reply


if __name__ == "__main__":
    worker.add("pydantic-ai", chat)
    worker.run()

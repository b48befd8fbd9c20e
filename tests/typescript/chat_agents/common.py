"""The tools and the task function that all agents share."""

import json
import os
import sys
from contextvars import ContextVar

import aiohttp

import taskquorum

turn_data = ContextVar("turn_data")
MODEL_NAMES = {
    "anthropic": "claude-sonnet-5-5",
    "openai": "gpt-5",
    "gemini": "gemini-3-pro",
    "deepseek": "deepseek-v4-pro",
    "mistral": "mistral-large-latest",
}


def instructions(*_):
    return f"Chat {taskquorum.current().session.id} {turn_data.get().get('promptVersion', 0)}"


def provider():
    """Returns the provider whose rules the test applies to this conversation, if any."""
    return turn_data.get().get("provider")


def has_fewer_tools():
    return turn_data.get().get("hasFewerTools", False)


async def work(tool):
    body = {"session": taskquorum.current().session.id, "tool": tool, "sdk": taskquorum.__file__}
    async with aiohttp.request("POST", f"{os.environ['OPENAI_BASE_URL']}/tool", json=body) as response:
        return await response.text()


async def lookup(order: int) -> str:
    return await work("lookup")


async def refund(order: int) -> str:
    return await taskquorum.current().effect("refund", work, "refund")


async def credit(order: int) -> str:
    return await taskquorum.current().effect("credit", work, "credit")


async def escalate(order: int) -> str:
    return json.dumps(await taskquorum.current().ask("May we?", name="manager"))


async def cite(order: int) -> str:
    source = {"type": "source-url", "sourceId": "1", "url": "https://example.com/returns", "title": "Returns"}
    taskquorum.current().emit(source, kind="ui")
    return "30 days"


async def audit():
    await taskquorum.current().effect("audit", work, "audit")


def masked(value):
    return json.loads(json.dumps(value).replace("Card 4111", "Card ****"))


def serve(run_turn, ask_delegate):
    """Serves the task type in the command line. `run_turn` takes the name of a processor besides the arguments of chat_turn."""

    async def chat(ctx, data):
        turn_data.set(data)
        window = {"window_step": data["windowStep"]} if "windowStep" in data else {}
        if data.get("before"):
            await ctx.step("before", work, "before")
        reply = await run_turn(
            ctx,
            data,
            data.get("processor"),
            turns=data.get("turns", 20),
            asks_page=["refund"],
            outputs=["refund"],
            stop_charges_estimate=data.get("stopChargesEstimate", False),
            **window,
        )
        if data.get("title"):
            await ask_delegate("Write a title.")
        if data.get("after"):
            await ctx.step("after", work, "after")
        return reply

    worker = taskquorum.Agent(strict_replay=True, fail_on_warnings=True, slots=32)
    worker.add(sys.argv[1], chat)
    worker.run()

"""The tools and the task function that all agents share."""

import json
import os
import sys

import aiohttp

import taskquorum


def instructions(*_):
    return f"Chat {taskquorum.current().session.id}"


async def work(tool):
    body = {"session": taskquorum.current().session.id, "tool": tool}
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


def masked(value):
    return json.loads(json.dumps(value).replace("Card 4111", "Card ****"))


def serve(run_turn):
    """Serves the task type in the command line. `run_turn` takes the name of a processor besides the arguments of chat_turn."""

    async def chat(ctx, data):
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
        )
        if data.get("after"):
            await ctx.step("after", work, "after")
        return reply

    worker = taskquorum.Agent(strict_replay=True, fail_on_warnings=True, slots=32)
    worker.add(sys.argv[1], chat)
    worker.run()

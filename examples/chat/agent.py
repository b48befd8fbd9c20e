"""The support assistant in Python, with Pydantic AI. agent.ts is the same assistant in TypeScript."""

import os
from typing import Any

import shop
from pydantic_ai import Agent, RunContext
from pydantic_ai.models.openai import OpenAIChatModel

import taskquorum
from taskquorum.integrations.models import Price
from taskquorum.integrations.pydantic_ai import TaskquorumDurability, chat_turn

MODEL = os.environ.get("CHAT_MODEL") or "gpt-4o"


def own_prices() -> dict[str, Price]:
    if not os.environ.get("CHAT_PRICE"):
        return {}
    input_price, output_price = os.environ["CHAT_PRICE"].split(",")
    return {MODEL: Price(input=float(input_price), output=float(output_price))}


assistant = Agent(
    OpenAIChatModel(MODEL),
    instructions="You are the support assistant of a shop. Track an order before you refund it. Write plain text.",
    deps_type=str,
    model_settings={"max_tokens": 500},
    capabilities=[TaskquorumDurability(stream=True, prices=own_prices())],
)
worker = taskquorum.Agent(slots=32, version=os.environ.get("CHAT_VERSION") or "1")


@assistant.tool
def track(run: RunContext[str], order: int) -> str:
    """Finds out what has happened to an order."""
    return shop.track(run.deps, order)


@assistant.tool(requires_approval=True)
async def refund(run: RunContext[str], order: int) -> str:
    """Refunds an order."""
    return await taskquorum.current().effect("refund", shop.refund, run.deps, order, key=order, verify=shop.find_refund)


@worker.task
async def chat(ctx: taskquorum.Context, data: dict[str, Any]) -> dict[str, Any]:
    return await chat_turn(ctx, data, assistant, deps=data["customer"], asks_page=["refund"], outputs=["track", "refund"])


if __name__ == "__main__":
    worker.run()

"""Calls a model through OpenAI's API. Each call is a recorded step, and is charged to the job's budget."""

import json
import os
from typing import Any

from openai import AsyncOpenAI, omit

from taskquorum.integrations.openai import Price, durable

EXPERT_MODEL = os.environ["FLEET_MODEL"]
CHEAP_MODEL = os.environ.get("FLEET_CHEAP_MODEL") or EXPERT_MODEL


def own_prices() -> dict[str, Price]:
    if not os.environ.get("FLEET_PRICE"):
        return {"scripted-small": Price(input=0.15, output=0.6), "scripted-large": Price(input=2.5, output=10)}
    input_price, output_price = os.environ["FLEET_PRICE"].split(",")
    return dict.fromkeys((CHEAP_MODEL, EXPERT_MODEL), Price(input=float(input_price), output=float(output_price)))


openai = durable(AsyncOpenAI(), prices=own_prices())


async def ask(model: str, instructions: str, request: dict[str, Any], schema: dict[str, Any] | None = None) -> str:
    """Returns the model's response to a JSON request. With a `schema`, the response is JSON too."""
    response = await openai.chat.completions.create(
        model=model,
        messages=[{"role": "system", "content": instructions}, {"role": "user", "content": json.dumps(request)}],
        response_format={"type": "json_schema", "json_schema": {"name": "response", "schema": schema}} if schema else omit,
    )
    return response.choices[0].message.content or ""

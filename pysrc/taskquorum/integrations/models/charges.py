"""Turns the usage of a model request into the amounts to charge, and warns about usage that has no price."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from taskquorum import Context
from taskquorum.agent.for_adapters import warn
from taskquorum.integrations.models.exchanges import Exchange
from taskquorum.integrations.models.prices import Price, amounts_of
from taskquorum.integrations.models.records import ModelRequest
from taskquorum.integrations.models.usage import Reading


def cost_of_reading(
    ctx: Context, reading: Reading, request: ModelRequest, exchange: Exchange, own: Mapping[str, Price]
) -> dict[str, int]:
    total = Counter[str]()
    unknown = list(reading.unknown)
    served_by = exchange.response.get("model")
    for model, usage in reading.parts:
        priced = request if model is None else ModelRequest(model, None, request.provider, base_url=request.base_url)
        amounts = amounts_of(usage, priced, model or (served_by if isinstance(served_by, str) else None), own, ctx.currency)
        total.update(amounts)
        if "money" not in amounts and "money" in ctx.budget_units:
            unknown.append(f"tokens of {priced.model}")
    if unknown:
        reason = f"the model {request.model!r} has reported usage without a known price: {', '.join(unknown[:5])}"
        warn(ctx, "usage_unknown", f"{reason}. It was not charged. Upgrade genai-prices, or charge it with ctx.add_cost.")
    return dict(total)

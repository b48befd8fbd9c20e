"""Converts token usage to money, with the user's own prices or with the data that is bundled in genai-prices."""

from __future__ import annotations

import contextlib
import functools
import math
import time
from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final, NamedTuple

import genai_prices
from genai_prices.types import PriceCalculation

from taskquorum.integrations.models.records import ModelRequest, Usage

LISTED_CURRENCY: Final = "USD"
"""The currency of all prices in genai-prices."""
_SAMPLE: Final = Usage(70_000_000, 11_000_000, 13_000_000, 17_000_000)


@dataclass(frozen=True, slots=True)
class Price:
    """The price of a million tokens of one model, in the cluster's currency.

    Attributes:
        input: The price of input tokens.
        output: The price of generated tokens.
        cache_read: The price of input tokens that are read from the provider's cache. It defaults to `input`.
        cache_write: The price of input tokens that are written to the provider's cache. It defaults to `input`.

    Raises:
        ValueError: A price is not a non-negative number.
    """

    input: float | Decimal
    output: float | Decimal
    cache_read: float | Decimal | None = None
    cache_write: float | Decimal | None = None

    def __post_init__(self) -> None:
        for price in (self.input, self.output, self.cache_read or 0, self.cache_write or 0):
            if not (isinstance(price, int | float | Decimal) and math.isfinite(price) and price >= 0):
                raise ValueError(f"a price must be a non-negative number for a million tokens, such as 2.5, got {price!r}")

    def cost(self, usage: Usage) -> int:
        """Returns the cost of the tokens in millionths of the currency unit, rounded up."""
        uncached = max(0, usage.input_tokens - usage.cache_read_tokens - usage.cache_write_tokens)
        parts = (
            (uncached, self.input),
            (usage.output_tokens, self.output),
            (usage.cache_read_tokens, self.input if self.cache_read is None else self.cache_read),
            (usage.cache_write_tokens, self.input if self.cache_write is None else self.cache_write),
        )
        return math.ceil(sum(tokens * Decimal(str(price)) for tokens, price in parts))


def cost_of(usage: Usage, request: ModelRequest, model: str | None, own: Mapping[str, Price], currency: str) -> int | None:
    """Returns the cost in millionths, or None if the model has no price in this currency.

    `model` is the name in the response. It can be more exact than the requested name, which may be an alias or a deployment.
    """
    for name in (request.model, model):
        if name is not None and name in own:
            return own[name].cost(usage)
    if currency != LISTED_CURRENCY:
        return None
    tier = usage.service_tier if isinstance(usage.service_tier, str) else None
    listing = _Listing(model, request.model, request.provider, request.base_url, tier, usage.speed)
    if not usage.details and (price := _flat_price(listing, int(time.time() // 60))) is not None:
        return price.cost(usage)
    found = listing.calculate(usage)
    return None if found is None else math.ceil(found.total_price * 1_000_000)


def amounts_of(usage: Usage, request: ModelRequest, model: str | None, own: Mapping[str, Price], currency: str) -> dict[str, int]:
    """Returns the cost in each unit. It has no `money` if the model has no price."""
    money = cost_of(usage, request, model, own, currency)
    return {"tokens": usage.input_tokens + usage.output_tokens} | ({} if money is None else {"money": money})


class _Listing(NamedTuple):
    """The names by which a model is looked up in genai-prices."""

    model: str | None
    requested_model: str
    provider: str | None
    base_url: str | None
    service_tier: str | None = None
    speed: str | None = None

    def calculate(self, usage: Usage) -> PriceCalculation | None:
        counts = genai_prices.Usage(
            input_tokens=max(usage.input_tokens, usage.cache_read_tokens + usage.cache_write_tokens),
            output_tokens=usage.output_tokens,
            cache_read_tokens=usage.cache_read_tokens,
            cache_write_tokens=usage.cache_write_tokens,
            **(usage.details or {}),
        )
        tier = {name: one for name, one in (("service_tier", self.service_tier), ("speed", self.speed)) if one} or None
        providers: list[dict[str, Any]] = [{"provider_api_url": self.base_url}, {"provider_id": self.provider}, {}]
        for provider in providers:
            for name in (self.model, self.requested_model):
                if name and None not in provider.values():
                    # genai-prices raises ValueError if the token counts are inconsistent. Ignore it, because failing now would
                    # discard a response that has already been paid for.
                    with contextlib.suppress(LookupError, ValueError):
                        return genai_prices.calc_price(counts, name, price_context=tier, **provider)
        return None


@functools.lru_cache(maxsize=256)
def _flat_price(listing: _Listing, _minute: int) -> Price | None:
    """Returns a model's listed price if it consists only of fixed prices for tokens, and otherwise None.

    A calculation by genai-prices is a noticeable part of the time that a fast call takes. The result is kept for the current
    minute only, because some prices depend on the time of day.
    """
    if (found := listing.calculate(_SAMPLE)) is None:
        return None
    parts = [getattr(found.model_price, f"{name}_mtok") for name in ("input", "output", "cache_read", "cache_write")]
    if not all(isinstance(part, Decimal | None) for part in parts):
        return None  # The prices rise with the size of the request.
    price = Price(parts[0] or 0, parts[1] or 0, parts[2], parts[3])
    # The two differ if the model has further prices, such as a fee for each request.
    return price if price.cost(_SAMPLE) == math.ceil(found.total_price * 1_000_000) else None

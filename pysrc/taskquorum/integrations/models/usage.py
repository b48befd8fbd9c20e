"""Reads what a model request has used from the JSON of the provider's response."""

from __future__ import annotations

import contextlib
import functools
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from genai_prices.data_snapshot import get_snapshot
from genai_prices.types import UsageExtractor

from taskquorum.integrations.models.apis.api import Api, objects
from taskquorum.integrations.models.endpoints import Json, count
from taskquorum.integrations.models.records import Usage

_Format = tuple[str, str]
_IMAGES: Final = ("openai", "images")
_TOTALS: Final = ("input_tokens", "output_tokens", "cache_read_tokens", "cache_write_tokens")
_AT_USUAL_PRICE: Final = ("output_reasoning_tokens", "cache_write_5m_tokens")
_FREE_OR_INCLUDED: Final = re.compile(
    r"total_?[tT]oken.*|.*tokens_details\.\w+|.*Details\..*|.*\.ttl_30m_tokens|.*\.web_fetch_requests|.*time.*|cost.*|iterations\..*"
    r"|prompt_cache_(hit|miss)_tokens|cached_tokens|reasoning_tokens|(in|out)put_tokens|cache_\w+_input_tokens"
    r"|cache\w+InputTokenCount"
)
"""Matches the usage fields that cost nothing, or whose tokens are part of a total."""


class Reading(NamedTuple):
    """The usage of one response."""

    parts: list[tuple[str | None, Usage]]
    """The usage of the requested model comes first. A further part names the model of a tool, or None for the same model."""
    unknown: list[str]
    """The fields that count something for which no price is known."""


def read_usage(api: Api, response: Json, request: Json) -> Reading | None:
    """Returns the usage in a response, or None if it reports none. `request` is the body of the request.

    Hosted tools and iterations are read for every API, because gateways pass them on in the format of another provider.
    """
    given = api.usage_of(response)
    if not isinstance(given, dict) or not (counts := _counts(api.usage_format, given)):
        return None
    counts = api.corrected(counts, given)
    made = [item.get("type") for item in objects(response.get("output"))]
    tools = dict(_numbers(response.get("tool_usage")))
    reported_searches = int(tools.pop("web_search.num_requests", 0))
    counts.setdefault("web_searches", reported_searches or made.count("web_search_call") or api.searches(response))
    counts["storage_searches"] = made.count("file_search_call")
    tier = _setting("service_tier", response, given, request)
    speed = _setting("speed", response, given, request)
    parts: list[tuple[str | None, Usage]] = [(None, _usage(counts, tier, speed))]
    # The totals of Anthropic cover only the iterations in which the model itself has responded.
    for iteration in objects(given.get("iterations")):
        if iteration.get("type") not in ("message", "fallback_message"):
            model = iteration.get("model")
            parts.append((model, _usage(_counts(api.usage_format, iteration), tier, None if model else speed)))
    unknown = [f"tool_usage.{name}" for name in tools if not name.startswith("image_gen.")]
    reports_images = any(name.startswith("image_gen.") for name in tools)
    if reports_images:
        parts.append(_image_usage(response, request))
    elif "image_generation_call" in made:
        unknown.append("image_generation_call")
    if "code_interpreter_call" in made:
        unknown.append("code_interpreter_call")
    unknown += api.unpriced_tools(response)
    for name, _ in _numbers(given):
        is_known = name in _mapped(api.usage_format) or _FREE_OR_INCLUDED.fullmatch(name)
        if not is_known:
            unknown.append(name)
    return Reading(parts, unknown)


def _image_usage(response: Json, request: Json) -> tuple[str, Usage]:
    offered = objects(request.get("tools") or response.get("tools"))
    image_tool = next((tool for tool in offered if tool.get("type") == "image_generation"), {})
    return image_tool.get("model", "gpt-image-1"), _usage(_counts(_IMAGES, response["tool_usage"]["image_gen"]))


@functools.cache
def _extractor(form: _Format) -> UsageExtractor:
    provider_id, flavour = form
    provider = next(provider for provider in get_snapshot().providers if provider.id == provider_id)
    return next(extractor for extractor in provider.extractors or () if extractor.api_flavor == flavour)


@functools.cache
def _mapped(form: _Format) -> frozenset[str]:
    paths = (mapping.path for mapping in _extractor(form).mappings)
    return frozenset(path if isinstance(path, str) else ".".join(map(str, path)) for path in paths)


def _counts(form: _Format, given: Json) -> dict[str, int]:
    """Returns the counts that are not zero, by their names in genai-prices."""
    # Compatible servers leave out counts that are zero, which genai-prices requires.
    filled = {"completion_tokens": 0, "output_tokens": 0} | {name: one for name, one in given.items() if one is not None}
    with contextlib.suppress(ValueError, TypeError):
        _, found = _extractor(form).extract({"usage": filled, "usageMetadata": filled})
        return {name: int(number) for name, number in vars(found).items() if number}
    totals = {name: count(given, name) for name in ("input_tokens", "output_tokens") if count(given, name)}
    return totals | {"output_image_tokens": count(given, "output_tokens")} if form == _IMAGES else totals


def _usage(counts: dict[str, int], tier: str | None = None, speed: str | None = None) -> Usage:
    details = {name: number for name, number in counts.items() if number and name not in (*_TOTALS, *_AT_USUAL_PRICE)}
    inputs, outputs, read, written = (counts.get(name, 0) for name in _TOTALS)
    return Usage(inputs, outputs, read, written, details or None, tier, speed)


def _setting(name: str, *sources: Json) -> str | None:
    found = next((one[name] for one in sources if isinstance(one.get(name), str)), None)
    return None if found == "standard" else found


def _numbers(value: Any, path: str = "") -> Iterator[tuple[str, float]]:
    """Yields the numbers in a JSON value that are not zero, each with its path."""
    if isinstance(value, dict | list):
        for name, one in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _numbers(one, f"{path}{name}.")
    elif type(value) in (int, float) and value:
        yield path.removesuffix("."), value

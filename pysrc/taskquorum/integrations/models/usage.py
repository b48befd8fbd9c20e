"""Reads what a model request has used from the JSON of the provider's response."""

from __future__ import annotations

import contextlib
import functools
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from genai_prices.data_snapshot import get_snapshot
from genai_prices.types import UsageExtractor

from taskquorum.integrations.models.endpoints import Json, count
from taskquorum.integrations.models.records import Usage

_FORMATS: Final = {
    "chat": ("openai", "chat"),
    "completions": ("openai", "chat"),
    "embeddings": ("openai", "embeddings"),
    "responses": ("openai", "responses"),
    "compact": ("openai", "responses"),
    "images": ("openai", "images"),
    "messages": ("anthropic", "default"),
    "gemini": ("google", "default"),
    "converse": ("aws", "default"),
}
"""For each API, the provider and the flavour under which genai-prices knows its format."""
_INTERACTION_COUNTS: Final = {
    "input": "prompt",
    "output": "candidates",
    "thought": "thoughts",
    "cached": "cachedContent",
    "tool_use": "toolUsePrompt",
}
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


def read_usage(api: str, response: Json, request: Json) -> Reading | None:
    """Returns the usage in a response, or None if it reports none. `request` is the body of the request."""
    searches = sum(len(_searches(one)) for one in _objects(response.get("candidates")))
    other_tools: list[str] = []
    if api == "interactions" and isinstance(totals := response.get("usage"), dict):
        grounded = {str(one.get("type")): count(one, "count") for one in _objects(totals.get("grounding_tool_count"))}
        searches = grounded.pop("google_search", 0)
        other_tools = [name for name, uses in grounded.items() if uses]
        api = "gemini"
        response = response | {"usageMetadata": _as_generate_content(totals)}
    given = response.get("usageMetadata" if api == "gemini" else "usage")
    if not isinstance(given, dict) or not (counts := _counts(api, given)):
        return None
    if api in ("chat", "completions"):  # Some servers count reasoning tokens only in the total.
        counts["output_tokens"] = max(
            counts.get("output_tokens", 0), count(given, "total_tokens") - counts.get("input_tokens", 0)
        )
    made = [item.get("type") for item in _objects(response.get("output"))]
    tools = dict(_numbers(response.get("tool_usage")))
    counts.setdefault("web_searches", int(tools.pop("web_search.num_requests", 0)) or made.count("web_search_call") or searches)
    counts["storage_searches"] = made.count("file_search_call")
    tier, speed = (_setting(name, response, given, request) for name in ("service_tier", "speed"))
    parts: list[tuple[str | None, Usage]] = [(None, _usage(counts, tier, speed))]
    # The totals of Anthropic cover only the iterations in which the model itself has responded.
    for one in _objects(given.get("iterations")):
        if one.get("type") not in ("message", "fallback_message"):
            parts.append((one.get("model"), _usage(_counts(api, one), tier, None if one.get("model") else speed)))
    unknown = [f"tool_usage.{name}" for name in tools if not name.startswith("image_gen.")]
    if len(unknown) < len(tools):
        tool = next(
            (one for one in _objects(request.get("tools") or response.get("tools")) if one.get("type") == "image_generation"), {}
        )
        parts.append((tool.get("model", "gpt-image-1"), _usage(_counts("images", response["tool_usage"]["image_gen"]))))
    elif "image_generation_call" in made:
        unknown.append("image_generation_call")
    unknown += ["code_interpreter_call"] * ("code_interpreter_call" in made) + other_tools
    unknown += (name for name, _ in _numbers(given) if name not in _mapped(api) and not _FREE_OR_INCLUDED.fullmatch(name))
    return Reading(parts, unknown)


def _searches(candidate: Json) -> list[Any]:
    grounding = candidate.get("groundingMetadata")
    queries = grounding.get("webSearchQueries") if isinstance(grounding, dict) else None
    return list(filter(None, queries)) if isinstance(queries, list) else []


def _as_generate_content(usage: Json) -> Json:
    """Returns the usage of Gemini's Interactions API under the names of `generateContent`, which genai-prices knows."""
    renamed: Json = {}
    for name, older in _INTERACTION_COUNTS.items():
        renamed[f"{older}TokenCount"] = count(usage, f"total_{name}_tokens")
        renamed[f"{older.removesuffix('dContent')}TokensDetails"] = [
            {"modality": str(one.get("modality")).upper(), "tokenCount": count(one, "tokens")}
            for one in _objects(usage.get(f"{name}_tokens_by_modality"))
        ]
    return renamed


@functools.cache
def _extractor(api: str) -> UsageExtractor:
    provider = next(one for one in get_snapshot().providers if one.id == _FORMATS[api][0])
    return next(one for one in provider.extractors or () if one.api_flavor == _FORMATS[api][1])


@functools.cache
def _mapped(api: str) -> frozenset[str]:
    return frozenset(one.path if isinstance(one.path, str) else ".".join(map(str, one.path)) for one in _extractor(api).mappings)


def _counts(api: str, given: Json) -> dict[str, int]:
    """Returns the counts that are not zero, by their names in genai-prices."""
    # Compatible servers leave out counts that are zero, which genai-prices requires.
    filled = {"completion_tokens": 0, "output_tokens": 0} | {name: one for name, one in given.items() if one is not None}
    with contextlib.suppress(ValueError, TypeError):
        _, found = _extractor(api).extract({"usage": filled, "usageMetadata": filled})
        return {name: int(number) for name, number in vars(found).items() if number}
    totals = {name: count(given, name) for name in ("input_tokens", "output_tokens") if count(given, name)}
    return totals | {"output_image_tokens": count(given, "output_tokens")} if api == "images" else totals


def _usage(counts: dict[str, int], tier: str | None = None, speed: str | None = None) -> Usage:
    details = {name: number for name, number in counts.items() if number and name not in (*_TOTALS, *_AT_USUAL_PRICE)}
    inputs, outputs, read, written = (counts.get(name, 0) for name in _TOTALS)
    return Usage(inputs, outputs, read, written, details or None, tier, speed)


def _setting(name: str, *sources: Json) -> str | None:
    found = next((one[name] for one in sources if isinstance(one.get(name), str)), None)
    return None if found == "standard" else found


def _objects(items: Any) -> list[Json]:
    return [item for item in items if isinstance(item, dict)] if isinstance(items, list) else []


def _numbers(value: Any, path: str = "") -> Iterator[tuple[str, float]]:
    """Yields the numbers in a JSON value that are not zero, each with its path."""
    if isinstance(value, dict | list):
        for name, one in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _numbers(one, f"{path}{name}.")
    elif type(value) in (int, float) and value:
        yield path.removesuffix("."), value

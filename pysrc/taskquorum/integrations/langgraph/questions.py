"""Turns the interrupts of a LangGraph graph into questions that the task asks a person."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Sequence
from typing import Any, Final

from langgraph.types import Interrupt
from pydantic_core import to_jsonable_python

from taskquorum import Context
from taskquorum.agent.for_adapters import noted
from taskquorum.integrations.langgraph.scratchpads import interrupt_in_step

_PLAIN_KEYWORDS: Final = frozenset(
    {"type", "required", "minLength", "maxLength", "minItems", "maxItems", "minimum", "maximum", "title", "description"}
)
_DEPTH_MAX: Final = 6


async def ask_all(ctx: Context, interrupts: Sequence[Interrupt]) -> dict[str, Any]:
    """Asks all questions at once, and returns their answers by the ids of the interrupts."""
    answers = await asyncio.gather(*(_ask(ctx, one) for one in interrupts))
    return {one.id: answer for one, answer in zip(interrupts, answers, strict=True)}


def ask_all_sync(ctx: Context, interrupts: Sequence[Interrupt]) -> dict[str, Any]:
    """Works like `ask_all` in a plain function."""
    if len(interrupts) == 1:
        answer = _ask(ctx, interrupts[0])
        return {interrupts[0].id: answer}
    return asyncio.run(ask_all(ctx, interrupts))


def _ask(ctx: Context, interrupt: object) -> Any:
    if not isinstance(interrupt, Interrupt):
        # A step has recorded the interrupt of its subgraph as an error, which a replay raises without the `Interrupt` object.
        raise interrupt_in_step()
    value = interrupt.value
    schema = interrupt.response_schema
    prompt = value if isinstance(value, str) else json.dumps(to_jsonable_python(value, fallback=str), ensure_ascii=False)
    supported = _supported(schema, schema.get("$defs", {}), 0) if isinstance(schema, dict) else {}
    # The interrupt is saved in a checkpoint, so its id is the same in a replay. The id is therefore enough to match the question.
    return ctx.ask(prompt or "Continue?", key=interrupt.id, schema=supported, match=noted(prompt, match=interrupt.id))


def _supported(schema: Any, definitions: dict[str, Any], depth: int) -> dict[str, Any]:
    """Reduces a JSON Schema to the keywords that the cluster can check. The result never rejects an answer that was valid."""
    if not isinstance(schema, dict) or depth > _DEPTH_MAX:
        return {}
    if "$ref" in schema:
        return _supported(definitions.get(schema["$ref"].rpartition("/")[2]), definitions, depth + 1)
    kept = {keyword: value for keyword, value in schema.items() if keyword in _PLAIN_KEYWORDS}
    choices = [schema["const"]] if "const" in schema else schema.get("enum")
    if choices and all(one is None or type(one) in (str, int) for one in choices):
        kept["enum"] = choices
    if "items" in schema and "prefixItems" not in schema:
        kept["items"] = _supported(schema["items"], definitions, depth + 1)
    if "properties" in schema:
        kept["properties"] = {name: _supported(one, definitions, depth + 1) for name, one in schema["properties"].items()}
    if schema.get("additionalProperties") is False and "patternProperties" not in schema:
        kept["additionalProperties"] = False
    return kept

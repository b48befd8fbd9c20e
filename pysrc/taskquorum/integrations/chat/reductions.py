"""Reduces a history that a provider has refused, and chooses the next reduction to try. It does no I/O."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from taskquorum.integrations.chat import memory
from taskquorum.integrations.chat.memory import Format, Reduction, Style
from taskquorum.integrations.chat.pieces import Kept, Requested, Result, parsed, text_of_content
from taskquorum.integrations.chat.records import Json


class PastTurn(NamedTuple):
    """What the model remembers of one earlier turn, as the framework's items."""

    items: list[Any]
    is_summary: bool


def reduced(turns: Sequence[PastTurn], reduction: Reduction, form: Format) -> list[Any]:
    """Returns the items to send."""
    kept = turns
    if "turns" in reduction:
        kept = memory.newest_turns(turns, reduction["turns"], has_summary=bool(turns) and turns[0].is_summary)
    items = [item for turn in kept for item in restyled(turn.items, reduction.get("style"), form)]
    return without_signed_thinking(items, form) if "turns" in reduction else items


def without_signed_thinking(items: list[Any], form: Format) -> list[Any]:
    """Anthropic signs each thinking block together with all that precedes it, so a shorter history makes the block invalid."""
    return [kept for item in items if (kept := form.without_signed_thinking(item)) is not None]


def ended_with_text(items: list[Any], form: Format) -> list[Any]:
    """Does for a framework's items what `memory.closed` does for parts."""
    ends_with_result = any(isinstance(piece, Result) for item in items[-1:] for piece in form.pieces_of(item))
    return items + form.of_response([memory.REPLY_ENDS], []) if ends_with_result else items


def further_reductions(current: Reduction, turn_count: int, *, is_too_long: bool) -> Iterator[Reduction]:
    """Yields the reductions that go beyond the current one, the mildest first."""
    style = current.get("style")
    if not is_too_long and style is None:
        yield current | {"style": "plain"}
    if not is_too_long and style != "text":
        current = current | {"style": "text"}
        yield current
    for count in sorted({turn_count // 2, turn_count // 4, turn_count // 8, 1, 0}, reverse=True):
        if count < current.get("turns", turn_count):
            yield current | {"turns": count}


def described(reduction: Reduction, turn_count: int) -> str:
    styles = {"plain": "without reasoning and the provider's ids", "text": "with notes in place of its tool calls"}
    changes = [styles[reduction["style"]]] if "style" in reduction else []
    if "turns" in reduction:
        changes.append(f"with {reduction['turns']} of its {turn_count} turns")
    return " and ".join(changes)


def restyled(items: list[Any], style: Style | None, form: Format) -> list[Any]:
    """Rebuilds the model's responses from their texts and calls. It never reads the page's messages, which are not redacted."""
    if style is None:
        return items
    rebuilt: list[Any] = []
    parts: list[Json] = []
    calls: dict[str, Json] = {}
    for piece in (piece for item in items for piece in form.pieces_of(item)):
        match piece:
            case Kept(item):
                rebuilt += [*_response_items(parts, style, form), item]
                parts = []
            case Requested(call_id, tool, arguments):
                calls[call_id] = {"type": f"tool-{tool}", "toolCallId": call_id, "input": parsed(arguments)}
                parts.append(calls[call_id])
            case Result(call_id, content) if call_id in calls:
                calls[call_id] |= {"state": "output-available", "output": text_of_content(content) or None}
                parts.append({"type": "step-start"})
            case str(text):
                parts.append({"type": "text", "text": text})
    return rebuilt + _response_items(parts, style, form)


def _response_items(parts: list[Json], style: Style, form: Format) -> list[Any]:
    if style == "text":
        texts = (_described_call(part) if "toolCallId" in part else part.get("text", "") for part in parts)
        parts = [{"type": "text", "text": "\n\n".join(filter(None, texts))}]
    return memory.converted({"role": "assistant", "parts": memory.closed(parts)}, form)


def _described_call(part: Json) -> str:
    """Leaves the result out, because code that redacts the results of tools would not look for one in the model's text."""
    call = memory.call_of(part)
    arguments = json.dumps(call.input, ensure_ascii=False)
    return f"(A call of {call.tool} with {arguments} was requested. Its outcome is left out, so check before you repeat it.)"

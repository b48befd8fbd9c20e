"""Reads the requests, responses and stream events of OpenAI's Responses API."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from typing import Final

from taskquorum.integrations.models.endpoints import Endpoint, Json, count

_LAST_STATUSES: Final = ("completed", "incomplete", "failed")
_TEXT_FIELDS: Final = {
    "output_text": "text",
    "reasoning_text": "text",
    "refusal": "refusal",
}
"""For each type of content that is streamed in pieces, the field that holds its text."""
_INPUT_FIELDS: Final = {"function_call": "arguments", "custom_tool_call": "input", "mcp_call": "arguments"}
"""For each type of tool call, the field that is streamed in pieces."""


class Responses(Endpoint):
    """A call of `/responses`."""

    def max_output_tokens(self, default: int) -> int:
        return count(self.body, "max_output_tokens") or default

    def text(self, response: Json) -> str:
        parts = (part for item in response.get("output") or () for part in item.get("content") or ())
        return "".join(part.get("text") or "" for part in parts if isinstance(part, dict) and part.get("type") == "output_text")

    @staticmethod
    def reasoning(event: Json) -> str:
        is_reasoning = event.get("type") in ("response.reasoning_text.delta", "response.reasoning_summary_text.delta")
        return str(event["delta"]) if is_reasoning else ""

    def add(self, event: Json) -> str:
        kind = str(event.get("type")).removeprefix("response.")
        output = self.response.setdefault("output", [])
        index = event.get("output_index", max(0, len(output) - 1))
        if isinstance(event.get("response"), dict):
            self.response = copy.deepcopy(event["response"])
            self.response["output"] = self.response.get("output") or output
            self.is_finishing |= kind in _LAST_STATUSES
        elif kind == "error":
            self.response |= {"status": "failed", "error": {name: event.get(name) for name in ("code", "message")}}
        elif kind == "output_item.added":
            output.append(copy.deepcopy(event["item"]))
        elif kind == "output_item.done":
            output[index : index + 1] = [copy.deepcopy(event["item"])]
        elif kind == "output_text.delta":
            # The stream's last event contains the full text. The pieces are still collected, in case the stream is closed before
            # that event.
            for item in output[index : index + 1]:
                item["content"] = item.get("content") or [{"type": "output_text", "text": "", "annotations": []}]
                item["content"][-1]["text"] = item["content"][-1].get("text", "") + event["delta"]
            return str(event["delta"])
        return ""

    def events(self, response: Json) -> Iterator[Json]:
        started: Json = {"response": {**response, "status": "in_progress", "output": [], "usage": None}}
        events = [("created", started), ("in_progress", started)]
        for index, item in enumerate(response.get("output") or ()):
            events += _item_events(index, item)
        if response.get("status") in _LAST_STATUSES:
            events.append((response["status"], {"response": response}))
        for number, (kind, fields) in enumerate(events):
            yield {"type": f"response.{kind}", "sequence_number": number, **fields}


def _item_events(index: int, item: Json) -> Iterator[tuple[str, Json]]:
    place = {"output_index": index, "item_id": item.get("id")}
    field = _INPUT_FIELDS.get(item.get("type", ""))
    empty: Json = {name: [] for name in ("content", "summary") if item.get(name)} | ({field: ""} if field else {})
    yield "output_item.added", {"output_index": index, "item": item | empty}
    if field:
        yield f"{item['type']}_{field}.delta", {**place, "delta": item.get(field, "")}
        yield f"{item['type']}_{field}.done", {**place, "name": item.get("name"), field: item.get(field, "")}
    for number, part in enumerate(item.get("summary") or ()):
        at = {**place, "summary_index": number}
        yield "reasoning_summary_part.added", {**at, "part": {**part, "text": ""}}
        yield "reasoning_summary_text.delta", {**at, "delta": part.get("text", "")}
        yield "reasoning_summary_text.done", {**at, "text": part.get("text", "")}
        yield "reasoning_summary_part.done", {**at, "part": part}
    for number, part in enumerate(item.get("content") or ()):
        at = {**place, "content_index": number}
        field = _TEXT_FIELDS.get(part.get("type"))
        yield "content_part.added", {**at, "part": {**part, field: ""} if field else part}
        if field:
            logprobs = {"logprobs": part.get("logprobs") or []}
            yield f"{part['type']}.delta", {**at, **logprobs, "delta": part.get(field, "")}
            yield f"{part['type']}.done", {**at, **logprobs, field: part.get(field, "")}
        yield "content_part.done", {**at, "part": part}
    yield "output_item.done", {"output_index": index, "item": item}

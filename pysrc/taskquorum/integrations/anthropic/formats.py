"""Converts between a chat turn and the messages of Anthropic's API."""

from __future__ import annotations

from typing import Any, Final

from taskquorum.integrations.chat.attachments import PDF, File, user_content
from taskquorum.integrations.chat.draft import Draft, ToolCall
from taskquorum.integrations.chat.files import base64_of
from taskquorum.integrations.chat.loop import ApiFormat
from taskquorum.integrations.chat.memory import Call, text_of_output
from taskquorum.integrations.chat.pieces import Kept, Piece, Requested, Result
from taskquorum.integrations.chat.records import Json

_THINKING: Final = ("thinking", "redacted_thinking")


class MessagesFormat(ApiFormat):
    name = "anthropic"
    response_field = "content"

    def is_item(self, item: Any) -> bool:
        return isinstance(item, dict) and item.get("role") in ("user", "assistant") and "content" in item

    def is_prompt(self, item: Any) -> bool:
        match item:
            case {"content": [{"type": "tool_result"}, *_]}:
                return False
            case _:
                return self.is_item(item) and item["role"] == "user"

    def of_prompt(self, content: list[str | File]) -> list[Any]:
        return [{"role": "user", "content": user_content(content, "text", _block_of)}]

    def of_response(self, texts: list[str], calls: list[Call]) -> list[Any]:
        said = [{"type": "text", "text": text} for text in texts]
        requested = [{"type": "tool_use", "id": call.id, "name": call.tool, "input": call.input} for call in calls]
        return [{"role": "assistant", "content": [*said, *requested]}, *self.of_results(calls)]

    def of_results(self, calls: list[Call]) -> list[Any]:
        results = [{"type": "tool_result", "tool_use_id": call.id, "content": call.result} for call in calls]
        return [{"role": "user", "content": results}] if results else []

    def pieces_of(self, item: Any) -> list[Piece]:
        blocks = item["content"] if isinstance(item["content"], list) else [{"type": "text", "text": item["content"]}]
        if item["role"] == "assistant":
            return [piece for block in blocks if (piece := _piece_of(block)) is not None]
        results = [Result(block["tool_use_id"], block.get("content", "")) for block in blocks if block["type"] == "tool_result"]
        if not results:
            return [Kept(item)]
        others = [block for block in blocks if block["type"] != "tool_result"]
        return [*results, Kept(item | {"content": others})] if others else [*results]

    def without_signed_thinking(self, item: Any) -> Any:
        if not isinstance(item["content"], list):
            return item
        blocks = [block for block in item["content"] if block["type"] not in _THINKING]
        return item | {"content": blocks} if blocks else None

    def stop_reason(self, response: Json) -> str | None:
        return response.get("stop_reason")

    def read(self, response: Json, draft: Draft) -> tuple[list[Any], list[ToolCall]]:
        # The API can return a text that has only white space, but refuses one in a request.
        blocks = [block for block in response["content"] if block["type"] != "text" or block["text"].strip()]
        calls = [call for block in blocks if (call := _show(block, draft)) is not None]
        return [{"role": "assistant", "content": blocks}] if blocks else [], calls


def _piece_of(block: Json) -> Piece | None:
    if block["type"] == "tool_use":
        return Requested(block["id"], block["name"], block["input"])
    if block["type"] == "compaction":
        return block.get("content")
    return block["text"] if block["type"] == "text" else None


def _block_of(file: File) -> Json:
    source = {"type": "base64", "media_type": file.media_type, "data": base64_of(file.data)}
    return {"type": "document" if file.media_type == PDF else "image", "source": source}


def _show(block: Json, draft: Draft) -> ToolCall | None:
    """Adds a block to the reply, and returns its call if the program must run one."""
    kind = block["type"]
    if kind == "text":
        draft.add_text("text", block["text"])
    elif kind == "thinking":
        draft.add_text("reasoning", block["thinking"])
    elif kind.endswith("tool_use"):
        block["id"] = draft.unique_id(block["id"])
        call = draft.add_call(block["id"], block["name"], block["input"])
        if kind == "tool_use":
            return call
        call.state = "running"  # The provider runs this tool.
    elif block.get("tool_use_id") in draft.calls:
        draft.complete(draft.calls[block["tool_use_id"]], block.get("content"), text_of_output(block.get("content")))
    return None

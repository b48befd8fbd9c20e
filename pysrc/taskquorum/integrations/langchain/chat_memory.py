"""Converts between LangChain's messages and the memory in a chat turn's record."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, ToolMessage, messages_from_dict

from taskquorum.integrations.chat.attachments import PDF, PDF_NAME, File, user_content
from taskquorum.integrations.chat.draft import as_json
from taskquorum.integrations.chat.files import base64_of
from taskquorum.integrations.chat.memory import Call, Format, NewPart, new_part
from taskquorum.integrations.chat.pieces import Kept, Piece, Requested, Result, texts_of
from taskquorum.integrations.chat.records import Json

_EARLIER: Final = "earlier-"
"""The prefix of the ids in a turn's history. It identifies an earlier message even after middleware has copied it."""
_THINKING: Final = ("thinking", "redacted_thinking")


class MessageFormat(Format):
    name = "langchain"

    def is_item(self, item: Any) -> bool:
        return isinstance(item, dict) and item.get("type") in ("human", "ai", "tool", "system") and "data" in item

    def is_prompt(self, item: Any) -> bool:
        return self.is_item(item) and item["type"] == "human"

    def of_prompt(self, content: list[str | File]) -> list[Any]:
        return _items_of([HumanMessage(user_content(content, "text", _block_of))])

    def of_response(self, texts: list[str], calls: list[Call]) -> list[Any]:
        requested = [{"id": call.id, "name": call.tool, "args": call.input} for call in calls]
        results = [ToolMessage(call.result, tool_call_id=call.id, name=call.tool) for call in calls]
        return _items_of([AIMessage("\n\n".join(texts), tool_calls=requested), *results])

    def pieces_of(self, item: Any) -> list[Piece]:
        data = item["data"]
        if item["type"] == "tool":
            return [Result(data["tool_call_id"], data.get("content", ""))]
        if item["type"] != "ai":
            return [Kept(item)]
        requested = [Requested(call["id"], call["name"], call["args"]) for call in data.get("tool_calls", ())]
        return [*texts_of(data.get("content")), *requested]

    def without_signed_thinking(self, item: Any) -> Any:
        data = item["data"]
        if item["type"] != "ai" or not isinstance(data.get("content"), list):
            return item
        is_from_claude = data.get("response_metadata", {}).get("model_provider") in ("anthropic", "bedrock_converse")
        # With the output version `v1`, and with Bedrock, these blocks have the same types as other providers' reasoning.
        types = (*_THINKING, "reasoning", "reasoning_content") if is_from_claude else _THINKING
        content = [block for block in data["content"] if not isinstance(block, dict) or block.get("type") not in types]
        return item | {"data": data | {"content": content}}


def messages_of(history: list[Any], prompt: list[Any]) -> list[BaseMessage]:
    messages = messages_from_dict(history + prompt)
    for position, message in enumerate(messages):
        message.id = f"{_EARLIER}{position}" if position < len(history) else "prompt"
    return messages


def is_earlier(message: BaseMessage) -> bool:
    return (message.id or "").startswith(_EARLIER)


def remember(given_count: int, final: Sequence[BaseMessage]) -> NewPart:
    messages, restarts = new_part(given_count, list(final), is_earlier)
    return _items_of([message for message in messages if not _is_blank(message)]), restarts


def _is_blank(message: BaseMessage) -> bool:
    """Providers refuse a history with a response that is empty, or has only reasoning."""
    if not isinstance(message, AIMessage) or message.text or message.tool_calls or message.invalid_tool_calls:
        return False
    return all(block["type"] in ("reasoning", "text") for block in message.content_blocks)


def _items_of(messages: Sequence[BaseMessage]) -> list[Any]:
    return [
        {"type": message.type, "data": as_json(message.model_dump(exclude_defaults=True, exclude={"id", "artifact"}))}
        for message in messages
    ]


def _block_of(file: File) -> Json:
    block = {"base64": base64_of(file.data), "mime_type": file.media_type}
    return block | ({"type": "file", "filename": PDF_NAME} if file.media_type == PDF else {"type": "image"})

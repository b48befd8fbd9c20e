"""Converts between Pydantic AI's messages and the memory in a chat turn's record."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from pydantic_ai import RunContext
from pydantic_ai.capabilities import AbstractCapability, WrapModelRequestHandler
from pydantic_ai.exceptions import ContentFilterError, FallbackExceptionGroup, ModelRequestRejectedError
from pydantic_ai.messages import (
    BinaryContent,
    ModelMessage,
    ModelMessagesTypeAdapter,
    ModelRequest,
    ModelResponse,
    SystemPromptPart,
    TextPart,
    ToolCallPart,
    ToolReturnPart,
    UserContent,
    UserPromptPart,
    repair_messages,
)
from pydantic_ai.models import ModelRequestContext

from taskquorum.agent.for_adapters import is_final
from taskquorum.integrations.chat.attachments import File
from taskquorum.integrations.chat.memory import Call, Format
from taskquorum.integrations.chat.pieces import Kept, Piece, Requested, Result

_NOT_STORED: Final = ("instructions", "run_id", "request_timestamp", "duration")
_EARLIER: Final = "earlier-"
"""The prefix of the run ids in a turn's history. It identifies an earlier message even after a processor has copied it."""


class MessageFormat(Format):
    name = "pydantic-ai"

    def is_item(self, item: Any) -> bool:
        return isinstance(item, dict) and item.get("kind") in ("request", "response") and isinstance(item.get("parts"), list)

    def is_prompt(self, item: Any) -> bool:
        return is_prompt(item)

    def is_refusal(self, error: BaseException) -> bool:
        return is_refusal(error)

    def of_prompt(self, content: list[str | File]) -> list[Any]:
        if len(content) == 1 and isinstance(content[0], str):
            return items_of([ModelRequest([UserPromptPart(content[0])])])
        parts = [part if isinstance(part, str) else BinaryContent(part.data, media_type=part.media_type) for part in content]
        return items_of([ModelRequest([UserPromptPart(parts)])])

    def of_response(self, texts: list[str], calls: list[Call]) -> list[Any]:
        requested = [ToolCallPart(call.tool, call.input, call.id) for call in calls]
        messages: list[ModelMessage] = [ModelResponse([*map(TextPart, texts), *requested])]
        if calls:
            messages.append(ModelRequest([ToolReturnPart(call.tool, call.result, call.id) for call in calls]))
        return items_of(messages)

    def pieces_of(self, item: Any) -> list[Piece]:
        parts = item["parts"]
        if item["kind"] == "response":
            return [piece for part in parts if (piece := _piece_of(part)) is not None]
        results = [Result(part["tool_call_id"], part.get("content")) for part in parts if part.get("tool_name")]
        others = [part for part in parts if not part.get("tool_name")]
        return [*results, Kept(item | {"parts": others})] if others else [*results]

    def without_signed_thinking(self, item: Any) -> Any:
        parts = [part for part in item["parts"] if not _is_signed_thinking(part)]
        return item | {"parts": parts} if parts else None


def _piece_of(part: dict[str, Any]) -> Piece | None:
    if part["part_kind"] == "tool-call":
        return Requested(part["tool_call_id"], part["tool_name"], part.get("args"))
    return part.get("content") if part["part_kind"] in ("text", "compaction") else None


def _is_signed_thinking(part: dict[str, Any]) -> bool:
    return part["part_kind"] == "thinking" and part.get("provider_name") in ("anthropic", "bedrock")


def is_refusal(error: BaseException) -> bool:
    if isinstance(error, FallbackExceptionGroup):
        return any(is_refusal(cause) for cause in error.exceptions)
    return isinstance(error, ModelRequestRejectedError | ContentFilterError) or is_final(error)


def is_prompt(item: Any) -> bool:
    """Returns whether a session's item, which can be any JSON value, is a request that starts with a user's prompt."""
    match item:
        case {"kind": "request", "parts": [{"part_kind": "user-prompt"}, *_]}:
            return True
        case _:
            return False


def content_of(prompt: list[Any]) -> str | Sequence[UserContent]:
    messages = ModelMessagesTypeAdapter.validate_python(prompt)
    return next((part.content for message in messages for part in message.parts if isinstance(part, UserPromptPart)), "")


def history_of(items: list[Any]) -> list[ModelMessage]:
    messages = repair_messages(ModelMessagesTypeAdapter.validate_python(items))
    for position, message in enumerate(messages):
        message.run_id = f"{_EARLIER}{position}"
    return messages


def is_earlier(message: ModelMessage) -> bool:
    return (message.run_id or "").startswith(_EARLIER)


def items_of(messages: list[ModelMessage]) -> list[Any]:
    """Returns messages as JSON with their files as bytes. Instructions are left out, because each turn uses the current ones."""
    items = []
    for message in ModelMessagesTypeAdapter.dump_python(messages, mode="json"):
        kept = {name: value for name, value in message.items() if name not in _NOT_STORED}
        items.append(_with_bytes(compact(kept)))
    return items


def compact(message: dict[str, Any]) -> dict[str, Any]:
    """Returns a message's JSON without the null fields and the counts of zero, which are the defaults."""
    fields = _without_nulls(message)
    fields["parts"] = [_without_nulls(part) for part in message["parts"]]
    if "usage" in fields:
        fields["usage"] = {name: count for name, count in fields["usage"].items() if count}
    return fields


def _without_nulls(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None or name == "content"}


def _with_bytes(value: Any) -> Any:
    if isinstance(value, list):
        return [_with_bytes(item) for item in value]
    if not isinstance(value, dict):
        return value
    if value.get("kind") == "binary" and value.keys() >= {"data", "media_type", "identifier", "vendor_metadata"}:
        return value | {"data": base64.urlsafe_b64decode(value["data"])}
    return {name: _with_bytes(item) for name, item in value.items()}


@dataclass
class CurrentSystemPrompt(AbstractCapability[Any]):
    """Adds the agent's system prompt to each request, because Pydantic AI adds it only to a run without a history.

    Unlike `ReinjectSystemPrompt`, it keeps that prompt apart from other system parts, such as a summary, which must be stored.
    """

    is_in_history: bool
    _parts: list[SystemPromptPart] | None = None

    async def wrap_model_request(
        self, ctx: RunContext[Any], *, request_context: ModelRequestContext, handler: WrapModelRequestHandler
    ) -> ModelResponse:
        if self._parts is None and self.is_in_history:
            self._parts = _system_parts(request_context.messages)
        elif self._parts is None and ctx.agent is not None:
            self._parts = await ctx.agent.system_prompt_parts(
                deps=ctx.deps, model=request_context.model, message_history=ctx.messages, prompt=ctx.prompt, usage=ctx.usage
            )
        return await handler(request_context)

    async def before_model_request(self, ctx: RunContext[Any], request_context: ModelRequestContext) -> ModelRequestContext:
        present = {part.content for part in _system_parts(request_context.messages)}
        if missing := [part for part in self._parts or () if part.content not in present]:
            request_context.messages = [ModelRequest(missing), *request_context.messages]
        return request_context

    def remove_from(self, messages: list[ModelMessage]) -> list[ModelMessage]:
        own = {part.content for part in self._parts or ()}
        kept: list[ModelMessage] = []
        for message in messages:
            if isinstance(message, ModelResponse):
                kept.append(message)
            elif parts := [part for part in message.parts if not (isinstance(part, SystemPromptPart) and part.content in own)]:
                kept.append(replace(message, parts=parts))
        return kept


def _system_parts(messages: Sequence[ModelMessage]) -> list[SystemPromptPart]:
    return [part for message in messages for part in message.parts if isinstance(part, SystemPromptPart)]

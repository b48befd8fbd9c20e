"""Anthropic's Messages API, also on Google's Vertex."""

from __future__ import annotations

from typing import Final

from taskquorum.integrations.models.apis.api import Api, TextDelta
from taskquorum.integrations.models.endpoints import Json


class Messages(Api):
    path = r"/v1/messages|:(?:streamR|r)awPredict"
    other_paths = "/v1/messages/batches"
    usage_format = ("anthropic", "default")
    counting_path = "/count_tokens"
    counted_fields = ("model", "messages", "system", "tools", "tool_choice", "thinking", "output_config")
    has_early_usage = True

    def is_opening(self, event: Json) -> bool:
        return event.get("type") in ("message_start", "ping")

    def text_delta(self, event: Json) -> TextDelta | None:
        match event:
            case {"type": "content_block_delta", "delta": {"type": "text_delta", "text": str(text)}} if text:
                return TextDelta(event, event.get("index"), text)
        return None

    def with_text(self, event: Json, text: str) -> Json:
        return event | {"delta": event["delta"] | {"text": text}}


APIS: Final = (Messages(),)

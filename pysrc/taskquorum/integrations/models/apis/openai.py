"""The APIs of OpenAI, which many other servers offer too."""

from __future__ import annotations

import re
from typing import Final

from taskquorum.integrations.models.apis.api import Api, FieldPath, TextDelta
from taskquorum.integrations.models.endpoints import Json, count, plain_text


class _Choices(Api):
    usage_format = ("openai", "chat")
    needs_usage_option = True

    def corrected(self, counts: dict[str, int], usage: Json) -> dict[str, int]:
        """Some servers count reasoning tokens only in the total."""
        rest = count(usage, "total_tokens") - counts.get("input_tokens", 0)
        return counts | {"output_tokens": max(counts.get("output_tokens", 0), rest)}


class Chat(_Choices):
    path = "/chat/completions"
    other_paths = r"/images/(?:generations|edits|variations)|/audio/(?:speech|transcriptions|translations)|/v1/(?:videos|batches)"
    limit_fields = (("max_completion_tokens",), ("max_tokens",))

    def preferred_limit_fields(self, body: Json) -> list[FieldPath]:
        """OpenAI's reasoning models reject `max_tokens`, and many other servers ignore `max_completion_tokens`."""
        is_openai_model = re.match(r"(?:ft:)?(?:gpt-(?!oss)|chatgpt|o\d)", str(body.get("model")))
        return list(self.limit_fields if is_openai_model else reversed(self.limit_fields))

    def is_opening(self, event: Json) -> bool:
        match event.get("choices"):
            case []:
                return not event.get("usage")
            case [{"delta": dict(delta), **choice}]:
                has_output = any(value for name, value in delta.items() if name != "role")
                return not has_output and not choice.get("finish_reason")
        return False

    def text_delta(self, event: Json) -> TextDelta | None:
        text = plain_text(event)
        return TextDelta(event, event.get("id"), text) if text else None

    def with_text(self, event: Json, text: str) -> Json:
        return event | {"choices": [event["choices"][0] | {"delta": {"content": text}}]}


class Completions(_Choices):
    path = "/completions"
    default_limit = 16
    takes_limit = False


class Responses(Api):
    path = "/responses"
    usage_format = ("openai", "responses")
    limit_fields = (("max_output_tokens",),)
    counting_path = "/input_tokens"
    counted_fields = (
        "model",
        "input",
        "instructions",
        "tools",
        "tool_choice",
        "text",
        "reasoning",
        "conversation",
        "previous_response_id",
        "truncation",
    )

    def is_opening(self, event: Json) -> bool:
        return event.get("type") in ("response.created", "response.queued", "response.in_progress", "keepalive")

    def text_delta(self, event: Json) -> TextDelta | None:
        text = event.get("delta")
        if event.get("type") != "response.output_text.delta" or event.get("logprobs") or not text or type(text) is not str:
            return None
        return TextDelta(event, (event.get("item_id"), event.get("output_index"), event.get("content_index")), text)

    def with_text(self, event: Json, text: str) -> Json:
        return event | {"delta": text}


class Compaction(Api):
    path = "/responses/compact"
    usage_format = ("openai", "responses")
    takes_limit = False


class Embeddings(Api):
    path = "/embeddings"
    usage_format = ("openai", "embeddings")
    operation = "embeddings"
    takes_limit = False


CHAT: Final = Chat()
RESPONSES: Final = Responses()
APIS: Final = (CHAT, Completions(), RESPONSES, Compaction(), Embeddings())

"""Reads the requests, responses and stream chunks of OpenAI's chat completions, completions and embeddings."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from taskquorum.integrations.models.endpoints import Endpoint, Json, count, plain_text

_WHOLE_FIELDS: Final = frozenset({"id", "type", "role", "format", "finish_reason", "native_finish_reason"})
"""The string fields that a stream chunk always carries in full. Other string fields arrive in pieces and are concatenated."""


class ChatCompletions(Endpoint):
    """A call of `/chat/completions`."""

    _message: Json | None = None
    """The first choice's message, once its text has begun."""

    def max_output_tokens(self, default: int) -> int:
        limit = count(self.body, "max_completion_tokens") or count(self.body, "max_tokens") or default
        return limit * (count(self.body, "n") or 1)

    def text(self, response: Json) -> str:
        choice: Json = next((one for one in response.get("choices") or () if not one.get("index")), {})
        text = (choice.get("message") or choice.get("delta") or {}).get("content") or choice.get("text")
        return text if isinstance(text, str) else ""

    @staticmethod
    def reasoning(event: Json) -> str:
        """Also takes a whole response. OpenAI sends no reasoning here, but compatible servers do."""
        choice: Json = next(iter(event.get("choices") or ()), {})
        message = choice.get("message") or choice.get("delta") or {}
        text = message.get("reasoning_content") or message.get("reasoning")
        return text if isinstance(text, str) else ""

    def add(self, event: Json) -> str:
        text = plain_text(event)
        if text and self._message is not None and isinstance(self._message.get("content"), str):
            self._message["content"] += text
            return text
        self.response |= {name: value for name, value in event.items() if value and name not in ("choices", "obfuscation")}
        if self.response.get("object") == "chat.completion.chunk":
            self.response["object"] = "chat.completion"
        choices = [
            {"index": 0, **{"message" if name == "delta" else name: value for name, value in choice.items()}}
            for choice in event.get("choices") or ()
        ]
        _merge(self.response, {"choices": choices})
        if text:
            self._message = next((one["message"] for one in self.response["choices"] if one["index"] == 0), None)
        self.is_finishing |= any(choice.get("finish_reason") for choice in choices)
        return self.text(event)

    def events(self, response: Json) -> Iterator[Json]:
        head = {name: value for name, value in response.items() if name not in ("choices", "usage")}
        head["object"] = "chat.completion.chunk"
        for choice in response.get("choices") or ():
            message = dict(choice.get("message") or {})
            calls = message.pop("tool_calls", None) or ()
            role = message.pop("role", "assistant")
            for delta in filter(None, ({"role": role}, message, *({"tool_calls": [call]} for call in calls))):
                yield {**head, "choices": [{"index": choice["index"], "delta": delta, "finish_reason": None}]}
            yield {**head, "choices": [{name: value for name, value in choice.items() if name != "message"} | {"delta": {}}]}
        if response.get("usage"):
            yield {**head, "choices": [], "usage": response["usage"]}

    def stream_additions(self) -> Json:
        return {"stream_options": {"include_usage": True, **self.body.get("stream_options", {})}}

    def is_visible(self, event: Json) -> bool:
        return bool(event.get("choices") or not event.get("usage") or self.body.get("stream_options", {}).get("include_usage"))


class Completions(ChatCompletions):
    """A call of `/completions`, whose chunks have the same form as its response."""

    operation = "text_completion"

    def events(self, response: Json) -> Iterator[Json]:
        yield {**response, "usage": None}
        if response.get("usage"):
            yield {**response, "choices": []}


class Embeddings(ChatCompletions):
    """A call of `/embeddings`, which reports its usage like a chat completion and generates nothing."""

    operation = "embeddings"

    def max_output_tokens(self, default: int) -> int:
        return 0


def _merge(whole: Json, part: Json) -> None:
    """Merges the stream chunk `part` into `whole`. Strings are concatenated, and list items are matched by their `index`."""
    for name, value in part.items():
        known = whole.get(name)
        if isinstance(known, dict) and isinstance(value, dict):
            _merge(known, value)
        elif isinstance(value, list):
            whole[name] = known = known if isinstance(known, list) else []
            for item in value:
                _merge_item(known, item)
        elif isinstance(known, str) and isinstance(value, str):
            whole[name] = (value or known) if name in _WHOLE_FIELDS else known + value
        elif value is not None or name not in whole:
            whole[name] = _copied(value)


def _copied(value: Any) -> Any:
    """Copies JSON data several times faster than `copy.deepcopy`."""
    if isinstance(value, dict):
        return {name: _copied(one) for name, one in value.items()}
    return [_copied(one) for one in value] if isinstance(value, list) else value


def _merge_item(items: list[Any], item: Any) -> None:
    index = item.get("index") if isinstance(item, dict) else None
    known = None if index is None else next((one for one in items if isinstance(one, dict) and one.get("index") == index), None)
    if known is None:
        items.append(_copied(item))
    else:
        _merge(known, item)

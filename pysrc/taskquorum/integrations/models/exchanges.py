"""Follows the response to one HTTP request for a model, whole or streamed, to learn its usage and how it has ended."""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Callable
from typing import Any, Final

import orjson

from taskquorum.integrations.models.endpoints import Json
from taskquorum.integrations.models.usage import Reading, read_usage

_APIS: Final = re.compile(
    r"(?:/(?P<chat>chat/completions)|/(?P<completions>completions)|/(?P<responses>responses)|/(?P<compact>responses/compact)"
    r"|/(?P<embeddings>embeddings)|(?P<messages>/v1/messages|:(?:streamR|r)awPredict)|:(?P<gemini>(?:streamG|g)enerateContent))$"
)
_MODEL_IN_PATH: Final = re.compile(r"/(?:models|deployments)/([^/:]+)")
_CUT_REASONS: Final = frozenset({"length", "max_tokens", "max_output_tokens", "MAX_TOKENS"})
_NOT_GENERATED: Final = frozenset({"type", "role", "id", "signature", "thoughtSignature", "audio", "inlineData"})
_RECEIVED_BYTES_PER_TOKEN: Final = 4


def api_of(path: str) -> str | None:
    """Returns the name of the model API that has this path, or None for any other service."""
    return None if (found := _APIS.search(path)) is None else found.lastgroup


def parsed(text: bytes) -> Json:
    """Returns a JSON object, or an empty one if the text is anything else."""
    for loads in (orjson.loads, json.loads):  # Only the slower parser accepts half of a surrogate pair.
        with contextlib.suppress(ValueError, RecursionError):
            return value if isinstance(value := loads(text), dict) else {}
    return {}


class Exchange:
    """One request and the part of its response that the client has read."""

    def __init__(self, api: str, url: str, body: Json) -> None:
        self.api, self.url, self.body = api, url, body
        self.model = str(body.get("model") or next(iter(_MODEL_IN_PATH.findall(url)), ""))
        self.response: Json = {}
        self.is_stream = self.has_ended = False
        self.stop_reasons: set[str] = set()
        self.on_end: Callable[[], None] | None = None
        self._pieces: list[bytes] = []
        self._generated_bytes = self._deltas = 0

    @property
    def is_cut_by_limit(self) -> bool:
        return not _CUT_REASONS.isdisjoint(self.stop_reasons)

    @property
    def is_job(self) -> bool:
        """Whether the provider is still working on the request in the background."""
        is_in_background = not self.is_stream or bool(self.body.get("background"))
        return is_in_background and self.response.get("status") in ("queued", "in_progress")

    @property
    def received_tokens(self) -> int:
        return max(self._deltas, self._generated_bytes // _RECEIVED_BYTES_PER_TOKEN)

    def reading(self) -> Reading | None:
        """Returns the reported usage. The streams of Anthropic and Google report a preliminary one before their end."""
        is_preliminary = self.is_stream and self.api in ("messages", "gemini") and not self.stop_reasons
        return None if is_preliminary else read_usage(self.api, self.response, self.body)

    def failure(self) -> Json | None:
        """Returns the error of a stream that the provider has failed, or has ended without a stop reason or usage."""
        if not self.is_stream:
            return None
        if error := self.response.get("error"):
            return error if isinstance(error, dict) else {"message": str(error)}
        if self.response.get("status") == "failed" or "error" in self.stop_reasons:
            return {"message": "the provider has reported a failure"}
        return None if self.stop_reasons or self.reading() else {"message": "the stream ended before the response was complete"}

    def feed(self, chunk: bytes) -> None:
        self._pieces.append(chunk)
        if self.is_stream and (b"\n" in chunk or b"\r" in chunk):
            *lines, rest = b"".join(self._pieces).replace(b"\r", b"\n").split(b"\n")
            self._pieces = [rest]
            for line in lines:
                if line.startswith(b"data:") and not line.endswith(b"[DONE]"):
                    self._add(parsed(line[5:]))

    def end(self) -> None:
        if self.has_ended:
            return
        if self.is_stream:
            self.feed(b"\n")
        else:
            self._add(parsed(b"".join(self._pieces)))
        self.has_ended, self._pieces, on_end, self.on_end = True, [], self.on_end, None
        if on_end is not None:
            on_end()

    def _add(self, event: Json) -> None:
        with contextlib.suppress(AttributeError, TypeError):  # The client decides what a malformed event means.
            whole = next((event[name] for name in ("response", "message") if isinstance(event.get(name), dict)), event)
            usage = self.response.get("usage")
            self.response |= {name: one for name, one in whole.items() if one}
            if usage and whole.get("usage"):
                self.response["usage"] = usage | {name: one for name, one in whole["usage"].items() if one is not None}
            if event.get("type") == "error" and "error" not in event:
                self.response["error"] = {name: event.get(name) for name in ("code", "message")}
            for part in whole.get("choices") or whole.get("candidates") or [whole]:
                delta = part.get("delta") or (None if part is whole else part.get("text") or part.get("content"))
                size = _generated_bytes(delta)
                self._generated_bytes, self._deltas = self._generated_bytes + size, self._deltas + bool(size)
                reasons = [part.get("finish_reason"), part.get("finishReason"), part.get("stop_reason")]
                reasons += [
                    isinstance(delta, dict) and delta.get("stop_reason"),
                    (part.get("promptFeedback") or {}).get("blockReason"),
                ]
                self.stop_reasons.update(str(reason) for reason in reasons if reason)
            if event.get("type") in ("response.completed", "response.incomplete") or whole.get("incomplete_details"):
                self.stop_reasons.add(str((whole.get("incomplete_details") or {}).get("reason", "completed")))


def _generated_bytes(delta: Any) -> int:
    if isinstance(delta, dict):
        return sum(_generated_bytes(one) for name, one in delta.items() if name not in _NOT_GENERATED)
    if isinstance(delta, list):
        return sum(map(_generated_bytes, delta))
    return len(delta.encode(errors="replace")) if isinstance(delta, str) else 0

"""Follows the response to one HTTP request for a model, whole or streamed, to learn its usage and how it has ended."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any, Final

from taskquorum.integrations.models import endings
from taskquorum.integrations.models.apis.api import Api
from taskquorum.integrations.models.endpoints import Json, plain_text
from taskquorum.integrations.models.server_events import ServerEvents, parsed
from taskquorum.integrations.models.usage import Reading, read_usage

_CUT_REASONS: Final = frozenset({"length", "max_tokens", "max_output_tokens", "MAX_TOKENS", "incomplete"})
_OUTPUTS: Final = ("choices", "candidates", "content", "data", "output", "steps")
_NOT_GENERATED: Final = frozenset({"type", "role", "id", "signature", "thoughtSignature", "audio", "inlineData"})
RECEIVED_BYTES_PER_TOKEN: Final = 4


class Exchange:
    """One request and the part of its response that the client has read."""

    def __init__(self, api: Api, url: str, body: Json) -> None:
        self.api = api
        self.url = url
        self.body = body
        self.model = api.model_of(url, body)
        self.provider = api.provider
        self.asks_for_stream = api.asks_for_stream(url, body)
        self.response: Json = {}
        self.is_stream = self.has_ended = False
        self.stop_reasons: set[str] = set()
        self.on_end: Callable[[], None] | None = None
        self._pieces: list[bytes] = []
        self.server_events = ServerEvents()
        self._split = api.new_splitter() or self.server_events.feed
        self._generated_bytes = self._deltas = 0

    def has_reached(self, limit: int) -> bool:
        """Returns whether the response was cut off by this limit on output tokens.

        If the response reports no usage, any cut is attributed to this limit, although the server's own limit may have caused it.
        """
        if _CUT_REASONS.isdisjoint(self.stop_reasons):
            return False
        # Count 90% of the output limit as reaching it, because some providers stop a few tokens early.
        return (reading := self.reading()) is None or reading.parts[0][1].output_tokens >= limit * 9 // 10

    @property
    def error_status(self) -> int | None:
        """The HTTP status that fits an error in the body of a non-streamed 200 response, or None to keep the status 200."""
        response = self.response
        choices = [one for one in response.get("choices") or () if isinstance(one, dict)] if "error" in self.stop_reasons else ()
        error = next(
            (one.get("error") or "failed" for one in choices), None if any(map(response.get, _OUTPUTS)) else response.get("error")
        )
        if self.is_stream or not error:
            return None
        status = endings.status_of(error)
        # A body with a `status` field is a final result, such as a refusal, unless its error can pass.
        is_final_result = "status" in response and status in (None, 400)
        return None if is_final_result else status or 502

    @property
    def is_job(self) -> bool:
        """Whether the provider is still working on the request in the background."""
        is_in_background = not self.is_stream or bool(self.body.get("background"))
        return is_in_background and self.response.get("status") in ("queued", "in_progress")

    @property
    def received_tokens(self) -> int:
        return max(self._deltas, self._generated_bytes // RECEIVED_BYTES_PER_TOKEN)

    def reading(self) -> Reading | None:
        """Returns the reported usage."""
        is_preliminary = self.is_stream and self.api.has_early_usage and not self.stop_reasons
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

    def feed(self, chunk: bytes) -> list[Json]:
        """Parses the next bytes of a streamed response, and returns the events that are now complete."""
        if not self.is_stream:
            self._pieces.append(chunk)
            return []
        events = self._split(chunk)
        for event in events:
            self._add(event)
        return events

    def end(self) -> None:
        if self.has_ended:
            return
        if self.is_stream:
            for event in self.server_events.end():
                self._add(event)
        else:
            self._add(parsed(b"".join(self._pieces)))
        self.has_ended = True
        self._pieces = []
        on_end = self.on_end
        self.on_end = None
        if on_end is not None:
            on_end()

    def _add(self, event: Json) -> None:
        if self._deltas and (text := plain_text(event)):
            self._generated_bytes += len(text.encode(errors="replace"))
            self._deltas += 1
            return
        with contextlib.suppress(AttributeError, TypeError):  # The client decides what a malformed event means.
            whole = next(
                (event[name] for name in ("response", "message", "interaction") if isinstance(event.get(name), dict)), event
            )
            usage = self.response.get("usage")
            self.response |= {name: one for name, one in whole.items() if one}
            if usage and whole.get("usage"):
                self.response["usage"] = usage | {name: one for name, one in whole["usage"].items() if one is not None}
            if event.get("type") == "error" and "error" not in event:
                self.response["error"] = {name: event.get(name) for name in ("code", "message")}
            for part in whole.get("choices") or whole.get("candidates") or [whole]:
                delta = part.get("delta") or (None if part is whole else part.get("text") or part.get("content"))
                size = _generated_bytes(delta)
                self._generated_bytes = self._generated_bytes + size
                self._deltas = self._deltas + bool(size)
                reasons = [part.get("finish_reason"), part.get("finishReason"), part.get("stop_reason"), part.get("stopReason")]
                reasons += [
                    isinstance(delta, dict) and delta.get("stop_reason"),
                    (part.get("promptFeedback") or {}).get("blockReason"),
                ]
                # Only the first counts, because vLLM puts the token that has ended the text into `stop_reason`.
                if (first := next(filter(None, reasons), None)) is not None:
                    self.stop_reasons.add(str(first))
            if (reason := self.api.stop_reason(whole)) is not None:
                self.stop_reasons.add(reason)
            if event.get("type") in ("response.completed", "response.incomplete") or whole.get("incomplete_details"):
                reason = (whole.get("incomplete_details") or {}).get("reason")
                self.stop_reasons.add(str(reason or whole.get("status") or "completed"))


def _generated_bytes(delta: Any) -> int:
    if isinstance(delta, dict):
        return sum(_generated_bytes(one) for name, one in delta.items() if name not in _NOT_GENERATED)
    if isinstance(delta, list):
        return sum(map(_generated_bytes, delta))
    return len(delta.encode(errors="replace")) if isinstance(delta, str) else 0

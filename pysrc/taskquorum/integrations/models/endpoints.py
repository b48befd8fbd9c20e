"""The interface through which the client wrapper reads the requests, responses and stream events of one provider endpoint."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Any, Final

Json = dict[str, Any]

_CHUNK_FIELDS: Final = {
    "id",
    "object",
    "created",
    "model",
    "service_tier",
    "system_fingerprint",
    "choices",
    "usage",
    "obfuscation",
}


class Endpoint(ABC):
    """One call of an endpoint. OpenAI-compatible servers omit many fields, so no method may rely on a field being present.

    Attributes:
        response: The response, which `add` assembles from the events of a stream.
        is_finishing: Whether the stream has signalled its end. The remaining events wait until the call has been recorded.
    """

    operation = "chat"

    def __init__(self, body: Json) -> None:
        self.body = body
        self.response: Json = {}
        self.is_finishing = False

    @abstractmethod
    def max_output_tokens(self, default: int) -> int:
        """Returns the most tokens that the request can generate. `default` applies to a request without a limit."""

    @abstractmethod
    def text(self, response: Json) -> str:
        """Returns the generated text of a response."""

    @abstractmethod
    def add(self, event: Json) -> str:
        """Copies the contents of a stream event into `response`, and returns the generated text in the event."""

    @abstractmethod
    def events(self, response: Json) -> Iterator[Json]:
        """Splits a recorded response into stream events, so that it can be replayed as a stream."""

    @staticmethod
    def reasoning(event: Json) -> str:
        """Returns the reasoning in a stream event."""
        return ""

    def stream_additions(self) -> Json:
        """Returns the fields to add to a streaming request so that it reports its usage."""
        return {}

    def is_visible(self, event: Json) -> bool:
        """Returns whether the caller should see the event. Events that only `stream_additions` asked for are hidden."""
        return True


def plain_text(event: Json) -> str | None:
    """Returns the text of a chat completion's chunk that says nothing else. Most chunks are like that."""
    choices = event.get("choices")
    if type(choices) is not list or len(choices) != 1 or not event.keys() <= _CHUNK_FIELDS or event.get("usage"):
        return None
    choice = choices[0]
    if type(choice) is not dict or sum(map(bool, choice.values())) != 1:
        return None
    delta = choice.get("delta")
    text = delta.get("content") if type(delta) is dict and len(delta) == 1 else None
    return text if type(text) is str else None


def count(data: Any, *path: str) -> int:
    """Returns the number at a path in nested objects, or 0 if there is none."""
    for name in path:
        data = data.get(name) if isinstance(data, dict) else None
    return max(0, int(data)) if isinstance(data, int | float) else 0

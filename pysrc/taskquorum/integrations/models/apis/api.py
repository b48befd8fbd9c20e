"""Defines `Api`, which says how the requests and responses of one model API differ from the usual ones."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, NamedTuple
from urllib.parse import unquote

from taskquorum.integrations.models.endpoints import Json, count

FieldPath = tuple[str, ...]


class TextDelta(NamedTuple):
    """A stream event that only continues a text."""

    event: Json
    place: object
    """Identifies the text, because a response can have several."""
    text: str


class Api:
    path: str
    """A pattern for the end of the API's path."""
    usage_format: tuple[str, str]
    """The provider and the flavour under which genai-prices knows the format of its usage."""
    other_paths = ""
    """A pattern for the provider's further paths that cost money, but that the SDK cannot meter."""
    model_in_path = r"/(?:models|deployments)/([^/:]+)"
    stream_in_url = r"[?&]alt=sse"
    provider: str | None = None
    """The provider's id in genai-prices, if neither the URL nor the model shows it."""
    operation = "chat"
    limit_fields: tuple[FieldPath, ...] = (("max_tokens",),)
    """The fields that can limit the output, in order of preference."""
    default_limit = 0
    """The limit that applies to a request without one, or 0 if that is the model's maximum."""
    takes_limit = True
    """Whether the SDK may lower the limit to fit a budget."""
    counting_path = ""
    """The suffix of the route that counts a request's input, which accepts the `counted_fields`."""
    counted_fields: tuple[str, ...] = ()
    needs_usage_option = False
    """Whether a stream reports its usage only with `stream_options.include_usage`."""
    has_early_usage = False
    """Whether a stream reports a preliminary usage before its end."""
    binary_type = ""
    """The media type of its streams, if they are not server-sent events. `new_splitter` then reads them."""
    was_always_recorded = True
    """False if older releases did not record the API. A task begun under such a release keeps calling it outside steps."""
    needs_recording = False
    """Whether the provider's client uses httpx only after `record_model_calls`."""

    def model_of(self, url: str, body: Json) -> str:
        if body.get("model"):
            return str(body["model"])
        found = re.search(self.model_in_path, url)
        return "" if found is None else unquote(found[1])

    def asks_for_stream(self, url: str, body: Json) -> bool:
        return bool(body.get("stream") or re.search(self.stream_in_url, url))

    def output_limit(self, body: Json) -> int:
        """Returns the request's limit on generated tokens, or 0 if it has none."""
        return max(number_at(body, *path) for path in self.limit_fields)

    def limit_paths(self, body: Json) -> list[FieldPath]:
        """Returns the fields in which to try a limit. If the request has a limit, returns only that field."""
        preferred = self.preferred_limit_fields(body)
        if not self.output_limit(body):
            return preferred
        return [max([*preferred, *self.limit_fields], key=lambda path: number_at(body, *path))]

    def preferred_limit_fields(self, body: Json) -> list[FieldPath]:
        return list(self.limit_fields)

    def counting_request(self, body: Json) -> tuple[str, Json] | None:
        """Returns the suffix of the route that counts the request's input, and the body for it."""
        if not self.counting_path or "model" not in body:
            return None
        return self.counting_path, {name: body[name] for name in self.counted_fields if name in body}

    def new_splitter(self) -> Callable[[bytes], list[Json]] | None:
        """For a binary stream, returns a function that takes its next bytes and returns the events that are now complete."""
        return None

    def is_opening(self, event: Json) -> bool:
        """Returns whether a stream event only announces the response, or keeps its connection alive."""
        return False

    def text_delta(self, event: Json) -> TextDelta | None:
        """Returns None for an event that says anything besides text. The streams of an API that always does are not batched."""
        return None

    def with_text(self, event: Json, text: str) -> Json:
        """Returns a copy of an event that `text_delta` has accepted, with another text."""
        raise NotImplementedError

    def stop_reason(self, response: Json) -> str | None:
        """Returns why a response has ended, if the API does not use a field such as `finish_reason`."""
        return None

    def usage_of(self, response: Json) -> Any:
        """Returns the usage in the format that `usage_format` names."""
        return response.get("usage")

    def corrected(self, counts: dict[str, int], usage: Json) -> dict[str, int]:
        """Adds what genai-prices has not found in the usage."""
        return counts

    def searches(self, response: Json) -> int:
        """Returns the number of web searches that the usage leaves out."""
        return 0

    def unpriced_tools(self, response: Json) -> list[str]:
        return []


def number_at(body: Json, *path: str) -> int:
    """Returns the number at a path in the body, or 0 if there is none. Accepts digits in a string, as Google's APIs do."""
    value: Any = body
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return int(value) if isinstance(value, str) and re.fullmatch(r"[0-9]{1,18}", value) else count(value)


def objects(items: Any) -> list[Json]:
    return [item for item in items if isinstance(item, dict)] if isinstance(items, list) else []

"""Amazon Bedrock's Converse API, and the binary format of its streams."""

from __future__ import annotations

import contextlib
import json
import struct
from collections.abc import Callable
from typing import Final

from taskquorum.integrations.models.apis.api import Api
from taskquorum.integrations.models.endpoints import Json

_LENGTHS: Final = struct.Struct(">II4x")
_CHECKSUM_BYTES: Final = 4


class Converse(Api):
    path = r"/model/.+/converse(?:-stream)?"
    other_paths = r"/model/.+/invoke(?:-with-response-stream)?"
    usage_format = ("aws", "default")
    model_in_path = r"/model/(.+)/converse"
    stream_in_url = "/converse-stream"
    provider = "aws"
    limit_fields = (("inferenceConfig", "maxTokens"),)
    binary_type = "application/vnd.amazon.eventstream"
    was_always_recorded = False

    def new_splitter(self) -> Callable[[bytes], list[Json]]:
        return EventFrames().feed


APIS: Final = (Converse(),)


class EventFrames:
    """Parses a stream of frames, each of which holds one event.

    A frame consists of its length, the length of its headers, a checksum, the headers, a JSON object and another checksum.
    """

    def __init__(self) -> None:
        self._unread = bytearray()

    def feed(self, chunk: bytes) -> list[Json]:
        """Returns the events that the chunk completes. Skips a damaged frame, which the provider's client library will report."""
        unread = self._unread
        events = list[Json]()
        unread += chunk
        while len(unread) >= _LENGTHS.size:
            length, headers_length = _LENGTHS.unpack_from(unread)
            if len(unread) < length:
                break
            body_at = _LENGTHS.size + headers_length
            with contextlib.suppress(ValueError, RecursionError):
                if isinstance(event := json.loads(unread[body_at : length - _CHECKSUM_BYTES]), dict):
                    events.append({"error": event} if b":exception-type" in unread[:body_at] else event)
            del unread[: max(length, _LENGTHS.size)]
        return events

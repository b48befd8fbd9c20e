"""Splits a stream in the binary format of Amazon Bedrock into its events."""

from __future__ import annotations

import contextlib
import json
import struct
from typing import Final

from taskquorum.integrations.models.endpoints import Json

CONTENT_TYPE: Final = "application/vnd.amazon.eventstream"
_LENGTHS: Final = struct.Struct(">II4x")
_CHECKSUM_BYTES: Final = 4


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

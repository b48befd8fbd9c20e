"""Stores the items of a stream beside its response, so that a replay delivers the same items at the same points."""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import orjson

from taskquorum.common.wrapped_floats import round_trip

PACKED_BYTES_MAX: Final = 16 << 20
"""A stream that is larger even after compression is replayed from its response alone."""


class Codec(NamedTuple):
    """Converts the items of a stream to JSON data and back."""

    dump: Callable[[Any], Any]
    load: Callable[[Any], Any]


class Tape:
    """The items of one live stream, each with the position of the last outcome that the task had received before it."""

    def __init__(self) -> None:
        self._lines: list[bytes] = []

    def add(self, position: int, item: Any) -> None:
        self._lines.append(bytes(memoryview(json_bytes([position, item]))))  # orjson's own bytes occupy far more memory.

    def record(self, response: Any) -> dict[str, Any]:
        """Returns the field to add to the record of the call."""
        packed = base64.b64encode(zlib.compress(b"[%b]" % b",".join(self._lines))).decode()
        return {"stream": [_checksum(response), packed]} if self._lines and len(packed) <= PACKED_BYTES_MAX else {}


def recorded_items(record: Mapping[str, Any]) -> list[tuple[int, Any]]:
    """Returns the items in a record with their positions. There are none if a retry or a fork has replaced the response."""
    if "stream" not in record or record["stream"][0] != _checksum(record.get("response")):
        return []
    return [(position, item) for position, item in json.loads(zlib.decompress(base64.b64decode(record["stream"][1])))]


def json_bytes(value: Any) -> bytes:
    try:
        return orjson.dumps(value)
    except TypeError:  # A provider can split a surrogate pair between two events, which only the slower encoder accepts.
        return json.dumps(value).encode()


def _checksum(response: Any) -> int:
    return zlib.crc32(json.dumps(round_trip(response, "step"), sort_keys=True).encode())

"""Parses and writes the server-sent events of a provider's stream."""

from __future__ import annotations

import json
import re
from typing import Final

import orjson

from taskquorum.integrations.models.endpoints import Json
from taskquorum.integrations.models.tapes import json_bytes

_START_OF_OBJECT: Final = re.compile(rb"\s*\{(?!\s*\})")


def parsed(text: bytes) -> Json:
    """Returns a JSON object, or an empty one if the text is anything else."""
    for loads in (orjson.loads, json.loads):  # Only the slower parser accepts half of a surrogate pair.
        try:
            value = loads(text)
        except ValueError, RecursionError:
            continue
        return value if isinstance(value, dict) else {}
    return {}


def encoded(event: Json) -> str:
    name = f"event: {event['type']}\n" if "type" in event else ""
    return f"{name}data: {json_bytes(event).decode()}\n\n"


class ServerEvents:
    """Splits a stream into events.

    A blank line ends an event. Some servers omit it, so a line that holds a whole JSON object also ends the event.
    """

    def __init__(self) -> None:
        self._line_pieces: list[bytes] = []
        self._data_lines: list[bytes] = []
        self._follows_return = False

    @property
    def is_inside_event(self) -> bool:
        return bool(self._data_lines)

    def feed(self, chunk: bytes) -> list[Json]:
        """Returns the events that these bytes complete."""
        events = []
        for line in self._lines(chunk):
            if not line and self._data_lines:
                events += self._end_event()
            elif line.startswith(b"data:") and not line.endswith(b"[DONE]"):
                data = line[5:]
                if self._data_lines:
                    self._data_lines.append(data)
                elif event := parsed(data):
                    events.append(event)
                elif _START_OF_OBJECT.match(data):  # Anything else is a keep-alive.
                    self._data_lines.append(data)
        return events

    def end(self) -> list[Json]:
        """Returns the events that the stream has left unterminated."""
        return self.feed(b"\n") + self._end_event()

    def _lines(self, chunk: bytes) -> list[bytes]:
        if not chunk:
            return []
        if self._follows_return:
            chunk = chunk.removeprefix(b"\n")
        self._follows_return = chunk.endswith(b"\r")
        self._line_pieces.append(chunk)
        if b"\n" not in chunk and b"\r" not in chunk:
            return []
        lines = b"".join(self._line_pieces).splitlines()
        self._line_pieces = [] if chunk.endswith((b"\n", b"\r")) else [lines.pop()]
        return lines

    def _end_event(self) -> list[Json]:
        lines = self._data_lines
        self._data_lines = []
        whole = parsed(b"\n".join(lines))
        return [whole] if whole else [parsed(line) for line in lines]

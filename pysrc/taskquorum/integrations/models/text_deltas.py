"""Recognizes the parts of a model's stream that only continue its text, and joins them into fewer events."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from taskquorum.integrations.models.apis.api import Api, TextDelta
from taskquorum.integrations.models.endpoints import Json
from taskquorum.integrations.models.server_events import encoded

_TAG_CHARACTER: Final = re.compile(r"[<>\[\]◁▷]")


class Chunk(NamedTuple):
    """Bytes of a stream, and the events that they complete."""

    data: bytes
    events: list[Json]


def deltas_in(chunk: Chunk, api: Api) -> list[TextDelta]:
    """Returns the chunk's deltas if it consists of whole events that only continue the text, and otherwise an empty list."""
    data, events = chunk
    lines_per_event = 3 if data.startswith(b"event:") else 2
    has_only_events = data.count(b"\n") == lines_per_event * len(events) and b"[DONE]" not in data
    if not has_only_events or not data.endswith((b"\n\n", b"\n\r\n")):
        return []
    deltas = []
    for event in events:
        if (delta := api.text_delta(event)) is None:
            return []
        deltas.append(delta)
    return deltas


def joined(deltas: list[TextDelta], api: Api) -> bytes:
    """Returns the server-sent events that have the same text as the deltas."""
    runs: list[list[TextDelta]] = []
    for delta in deltas:
        if runs and _continues(runs[-1][0], delta):
            runs[-1].append(delta)
        else:
            runs.append([delta])
    events = [api.with_text(run[-1].event, "".join([delta.text for delta in run])) for run in runs]
    return "".join(map(encoded, events)).encode()


def _continues(first: TextDelta, delta: TextDelta) -> bool:
    """Some frameworks look for deltas that equal a tag such as `</think>`, and drop the blank ones that follow it."""
    may_be_tag = _TAG_CHARACTER.search(first.text) or _TAG_CHARACTER.search(delta.text)
    return delta.place == first.place and not may_be_tag and not first.text.isspace()

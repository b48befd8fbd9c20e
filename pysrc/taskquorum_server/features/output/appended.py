"""Describes the usual update of a stream: more text from the step that wrote last. It is encoded once for all its readers."""

from __future__ import annotations

import msgspec

from taskquorum.common.output import Run


class Appended(msgspec.Struct, gc=False):
    """The text from offset `start` to `end` of an attempt. No event lies in between."""

    attempt: int
    start: int
    end: int
    run: Run
    data: bytes
    """The JSON of its `text` event."""


def text_event(attempt: int, run: Run, text: str) -> bytes:
    return msgspec.json.encode({"type": "text", "attempt": attempt, "step": run.step, "text": text})

"""Connects the model call of a chat turn's own agent to the turn's reply. All other calls within the turn stay silent."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Literal, Protocol

TextKind = Literal["text", "reasoning"]


class Draft(Protocol):
    """A model call's view of the reply that a chat turn is building. chat/draft.py documents the members."""

    stop_charges_estimate: bool

    def begin_stream(self) -> None: ...
    def stream(self, kind: TextKind, delta: str) -> None: ...


current_draft: ContextVar[Draft | None] = ContextVar("taskquorum_draft", default=None)
"""The reply of the chat turn in which the caller runs. While it is set, model calls emit no text of their own."""


@dataclass
class Speech:
    draft: Draft
    is_structured: bool
    """Whether the text is JSON for a structured output, which the page gets as a value instead."""
    response: Any = None
    """The recorded response, once the call has ended."""
    fallbacks: list[Callable[[BaseException], bool]] = field(default_factory=list)
    """For each of the next model calls, a function that says whether the framework tries another model after an error."""

    def stream(self, kind: TextKind, delta: str) -> None:
        if kind == "reasoning" or not self.is_structured:
            self.draft.stream(kind, delta)


current_speech: ContextVar[Speech | None] = ContextVar("taskquorum_speech", default=None)


@contextlib.contextmanager
def speaking(draft: Draft, *, is_structured: bool = False) -> Iterator[Speech]:
    """Streams the model call that starts in this block to the page."""
    speech = Speech(draft, is_structured)
    current_speech.set(speech)
    try:
        yield speech
    finally:
        current_speech.set(None)

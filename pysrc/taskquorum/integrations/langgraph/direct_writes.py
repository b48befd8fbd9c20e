"""Notes the updates that a tool sends straight to its graph instead of returning them, as the file tools of Deep Agents do."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import Any, Final

_SEND: Final = "__pregel_send"
_noted: ContextVar[tuple[object, list[Any]] | None] = ContextVar("taskquorum_tool_writes", default=None)
"""The node's own function for writes, which tells it apart from the nodes of a graph inside the tool, and the tool's writes."""


class _Sender:
    """Takes the place of a node's function for writes. All tools of the node share it."""

    def __init__(self, send: Callable[[list[Any]], None]) -> None:
        self.send = send

    def __call__(self, writes: Iterable[Any]) -> None:
        self.send(writes := list(writes))
        if (noted := _noted.get()) is not None and noted[0] is self.send:
            noted[1].extend(writes)


@contextlib.contextmanager
def noting_writes(config: Any) -> Iterator[list[Any]]:
    """Collects the writes that the `with` block sends through this config."""
    named = config.get("configurable", {})
    if (send := named.get(_SEND)) is not None and not isinstance(send, _Sender):
        send = named[_SEND] = _Sender(send)
    token = _noted.set((send and send.send, noted := list[Any]()))
    try:
        yield noted
    finally:
        _noted.reset(token)


def send_writes(config: Any, writes: Any) -> None:
    config["configurable"][_SEND]([tuple(one) for one in writes])

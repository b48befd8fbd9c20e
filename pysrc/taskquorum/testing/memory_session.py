"""A session for the turns that run in a `TaskEnvironment`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from taskquorum.common.json_values import decode, encode


@dataclass(slots=True)
class MemorySession:
    """A session in memory. Pass it to a new `TaskEnvironment` for each turn, and it changes when that turn completes.

    Example:
        ```python
        session = MemorySession()
        TaskEnvironment(session=session).run(chat, "Hello")
        assert len(session.items) == 2
        ```
    """

    id: str = "test"
    """The session's name, which a turn sees as `ctx.session.id`."""
    items: list[Any] = field(default_factory=list)
    """The session's items, oldest first."""
    state: Any = None
    """The JSON value that a turn last stored with `ctx.session.set_state`. It is None until a turn sets it."""


def read(session: MemorySession, query: Mapping[str, str]) -> Any:
    """Answers a request for the session or for its items, which always fit into one page."""
    end = min(len(session.items), int(query.get("before", len(session.items) + 1)) - 1)
    start = max(int(query.get("after", 0)), end - int(query.get("last", end)))
    page = {"items": session.items[start:end], "last_number": end, "dropped": 0, "more": False}
    return decode(encode({"id": session.id, "state": session.state, **page}, "session"))


def read_exported(items: Mapping[str, Any], query: Mapping[str, str]) -> Any:
    """Answers a request for a range of items from the `session_items` of an exported history."""
    numbers = range(int(query["after"]) + 1, int(query["before"]))
    found = [items[str(number)] for number in numbers[: len(items)] if str(number) in items]
    return decode(encode({"items": found, "last_number": numbers.stop - 1, "dropped": 0, "more": False}, "session"))


def apply(session: MemorySession, update: Mapping[str, Any]) -> None:
    kept = session.items[: max(0, len(session.items) - update["drop_last"])]
    session.items = kept[max(0, len(kept) - update.get("keep_last", len(kept))) :] + update["append"]
    session.state = update.get("state", session.state)

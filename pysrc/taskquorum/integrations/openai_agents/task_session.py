"""An Agents SDK session that keeps its messages in the session of the current turn."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from agents import SessionSettings, TResponseInputItem

from taskquorum import current
from taskquorum.agent.for_adapters import read_history


class TaskSession:
    """Stores a run's history in `ctx.session`, which commits it with the turn's result (see docs/guides/conversations.md).

    Example:
        ```python
        result = await Runner.run(assistant, text, session=TaskSession(last=40))
        ```

    Args:
        last: The number of newest items to give to the model. The history then starts at the first user message among them, so
            that no tool result lacks its call. If they have none, the model gets the latest prompt and the newest whole
            responses that fit. Without `last`, the model gets the whole conversation.
    """

    session_settings: SessionSettings | None = None

    def __init__(self, last: int | None = None) -> None:
        self._last = last

    @property
    def session_id(self) -> str:
        """The name of the current turn's session."""
        return current().session.id or ""

    @session_id.setter
    def session_id(self, name: str) -> None:
        raise AttributeError("the session of a turn is chosen when it is submitted. Write Task(..., session=NAME).")

    async def get_items(self, limit: int | None = None) -> list[TResponseInputItem]:
        """Returns the newest items, including those of this turn. The smaller of `limit` and `last` applies."""
        session = current().session
        is_window = self._last is not None and (limit is None or limit > self._last)
        if not is_window:
            return await session.items(limit, with_changes=True)
        history = await read_history(session, self._last, is_prompt=_is_prompt, group_starts=_group_starts, with_changes=True)
        return history.items

    async def add_items(self, items: list[TResponseInputItem]) -> None:
        """Appends items to the session. They are committed with the turn's result."""
        current().session.append(*items)

    async def pop_item(self) -> TResponseInputItem | None:
        """Removes the newest item and returns it."""
        session = current().session
        newest = await session.items(1, with_changes=True)
        session.drop_last()
        return next(iter(newest), None)

    async def clear_session(self) -> None:
        """Removes all items. The session's state is kept."""
        current().session.keep(0)


def is_task_session(session: Any) -> bool:
    """Returns whether the session is a `TaskSession`, possibly wrapped.

    Writes to a `TaskSession` stay in memory until the turn completes. A replay must repeat them, so they are not recorded as
    steps.
    """
    while hasattr(session, "underlying_session"):
        session = session.underlying_session
    return isinstance(session, TaskSession)


def _is_prompt(item: Any) -> bool:
    return isinstance(item, dict) and item.get("role") == "user"


def _group_starts(items: list[Any]) -> Iterator[int]:
    """Yields the positions at which a cut separates no call from its result, and no reasoning from the output that follows it."""
    call_ends = {_call_id(item): position for position, item in enumerate(items)}
    group_end = 0
    follows_reasoning = False
    previous_kind = ""
    for position, item in enumerate(items):
        kind = item.get("type", "message")
        starts_reasoning = kind == "reasoning" and previous_kind != "reasoning"
        if position > group_end and (starts_reasoning or not follows_reasoning):
            yield position
        if (call_id := _call_id(item)) is not None:
            group_end = max(group_end, call_ends[call_id])
        if kind == "reasoning":
            follows_reasoning = True
        elif kind.endswith("_call_output"):
            follows_reasoning = False
        previous_kind = kind


def _call_id(item: dict[str, Any]) -> str | None:
    if item.get("type") == "mcp_approval_request":
        return item.get("id")
    return item.get("call_id") or item.get("approval_request_id")

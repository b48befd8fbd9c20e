"""An Agents SDK session that keeps its messages in the session of the current turn."""

from __future__ import annotations

from typing import Any

from agents import SessionSettings, TResponseInputItem

from taskquorum import current


class TaskSession:
    """Stores a run's history in `ctx.session`, which commits it with the turn's result (see docs/guides/conversations.md).

    Example:
        ```python
        result = await Runner.run(assistant, text, session=TaskSession(last=40))
        ```

    Args:
        last: The number of newest items to give to the model. The history then starts at the first user message among them, so
            that no tool result lacks its call. If they have none, it extends back to one. Without `last`, the model gets the
            whole conversation.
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
        return await session.items(self._last, starts_at=_is_prompt, with_changes=True)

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


def _is_prompt(item: Any) -> bool:
    return isinstance(item, dict) and item.get("role") == "user"

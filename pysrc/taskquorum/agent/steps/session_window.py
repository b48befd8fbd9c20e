"""Decides which items `Session.items` reads and returns."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from taskquorum.agent.attempt.session_changes import SessionChanges
from taskquorum.common.json_values import decode
from taskquorum.common.protocol import TURN_ITEMS_MAX
from taskquorum.common.session_items import SessionItems, item_count


class Window:
    """The newest items of a session, after a turn's changes. `last` and `starts_at` are the arguments of `Session.items`."""

    def __init__(self, changes: SessionChanges, last: int | None, starts_at: Callable[[Any], bool] | None) -> None:
        if starts_at is not None and not callable(starts_at):
            raise TypeError(f"starts_at must be a function that takes an item, got {starts_at!r:.100}")
        self._changes = changes
        self._last = None if last is None else item_count(last, "last")
        self._starts_at = starts_at

    @property
    def stored_count(self) -> int | None:
        """The number of stored items that fill the window unless it extends back, or None for all of them."""
        return self._stored_count_for(self._last)

    async def read(self, read_newest: Callable[[int | None], Awaitable[SessionItems]]) -> SessionItems:
        """Returns the stored items that `select` needs."""
        stored = await read_newest(self.stored_count)
        if self._starts_at is None or not self._last:
            return stored
        items = self._with_changes(stored)
        if self._starts(items):
            return stored
        # The limit reaches the start of the longest turn, and keeps a session without any start from being read whole.
        size_max = self._last + TURN_ITEMS_MAX
        size = self._last
        while size <= len(items) and size < size_max:
            size = min(2 * size, size_max)
            extended = await read_newest(self._stored_count_for(size))
            items = self._with_changes(extended)
            if starts := self._starts(items):
                del extended[: starts[-1]]
                return extended
        return stored

    def select(self, stored: list[Any]) -> list[Any]:
        """Returns the window's items, given the result of `read`."""
        items = self._with_changes(stored)
        if self._last is None or len(items) < self._last:
            return items
        edge = len(items) - self._last
        if self._starts_at is None or self._last == 0:
            return items[edge:]
        starts = self._starts(items)
        if not starts:
            return []
        first = next((start for start in starts if start >= edge), starts[-1])
        return items[first:]

    def _stored_count_for(self, size: int | None) -> int | None:
        changes = self._changes.copy()
        if size is not None:
            changes.keep(size)
        return None if changes.keep_last is None else changes.keep_last + changes.drop_last

    def _with_changes(self, stored: list[Any]) -> list[Any]:
        kept_count = max(0, len(stored) - self._changes.drop_last)
        return [*stored[:kept_count], *map(decode, self._changes.appended)]

    def _starts(self, items: list[Any]) -> list[int]:
        assert self._starts_at is not None
        return [position for position, item in enumerate(items) if self._starts_at(item)]


def shorten_turn(turn: list[Any], last: int, group_starts: Iterable[int]) -> list[Any]:
    """Returns a turn's prompt and its newest whole groups, at most `last` items in all. `group_starts` must be ascending.

    If no group fits, the result is empty, because a model would carry out a prompt without a response again.
    """
    for start in group_starts:
        if len(turn) - start < last:
            return [turn[0], *turn[start:]]
    return []

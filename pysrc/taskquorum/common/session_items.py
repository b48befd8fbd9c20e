"""Reads a session and its items, for clients and for turns."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from operator import index
from typing import Any

from taskquorum.common.protocol import LIST_LIMIT_MAX

_COUNT_MAX = 1 << 53


class SessionItems(list[Any]):
    """A list of a session's items, oldest first.

    Attributes:
        last_number: The number of the last item. Pass it as `after` to get only the items that were added since.
        dropped: The number of items that turns have ever removed with `drop_last`. New items reuse their numbers, so read again
            without `after` if this count has changed since your last read.
        held: The items that clients have appended during the current turn. They will follow that turn's own.
    """

    last_number: int = 0
    dropped: int = 0
    held: Sequence[Any] = ()

    @property
    def first_number(self) -> int:
        """The number of the first item. Pass it as `before` to get the earlier items."""
        return self.last_number - len(self) + 1


def item_count(count: int, name: str) -> int:
    """Returns `count`, capped at the API's maximum. Raises TypeError or ValueError unless it is a non-negative integer."""
    if isinstance(count, bool) or not hasattr(count, "__index__"):
        raise TypeError(f"{name} must be an integer, got {count!r:.100}")
    if count < 0:
        raise ValueError(f"{name} must not be negative, got {count}")
    return min(index(count), _COUNT_MAX)


async def read_items(
    get: Callable[[dict[str, str]], Awaitable[Mapping[str, Any]]], last: int | None, after: int, before: int | None = None
) -> SessionItems:
    """Returns the selected items. `get` requests one page with the given query parameters."""
    found = SessionItems()
    while True:
        query = {"after": str(found.last_number if found else after)}
        if before is not None:
            query["before"] = str(before)
        if last is not None:
            query |= {"limit": str(min(last - len(found), LIST_LIMIT_MAX))} if found else {"last": str(last)}
        page = await get(query)
        if found and (page["dropped"], page["last_number"] - len(page["items"])) != (found.dropped, found.last_number):
            found.clear()  # Start over, because a turn has removed items since the previous page was read.
            continue
        found.extend(page["items"])
        found.last_number = page["last_number"]
        found.dropped = page["dropped"]
        if not page["more"] or len(found) == last:
            found.held = page.get("held", [])
            return found

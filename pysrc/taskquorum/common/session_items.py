"""Reads the items of a session page by page, for clients and for turns."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from operator import index
from typing import Any

from taskquorum.common.protocol import LIST_LIMIT_MAX

_COUNT_MAX = 1 << 53


class SessionItems(list[Any]):
    """A list of a session's items, oldest first.

    Attributes:
        last_number: The number of the last item. Pass it as `after` to get only the items that were added since.
    """

    last_number: int = 0


def item_count(count: int, name: str) -> int:
    """Checks an argument that is a number of items."""
    if isinstance(count, bool) or not hasattr(count, "__index__"):
        raise TypeError(f"{name} must be an integer, got {count!r:.100}")
    if count < 0:
        raise ValueError(f"{name} must not be negative, got {count}")
    return min(index(count), _COUNT_MAX)


async def read_items(get: Callable[[dict[str, str]], Awaitable[Mapping[str, Any]]], last: int | None, after: int) -> SessionItems:
    """Returns the selected items. `get` requests one page with the given query parameters."""
    found, page = SessionItems(), await get({"after": str(after)} | ({} if last is None else {"last": str(last)}))
    while True:
        found.extend(page["items"])
        found.last_number = page["last_number"]
        if not page["more"] or (last is not None and len(found) >= last):
            return found
        page = await get(
            {"after": str(found.last_number)} | ({} if last is None else {"limit": str(min(last - len(found), LIST_LIMIT_MAX))})
        )

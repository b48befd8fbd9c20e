"""Builds the paginated response that all list endpoints use: the items, the cursor of the next page and an optional count."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import UNSET, Struct, UnsetType

from taskquorum.errors import InvalidError
from taskquorum_server.http import reads
from taskquorum_server.http.call import Call

LIMIT: Final = 100
"""Default number of items per page."""
_CURSOR_ENDS: Final = (b"\0cursor".hex(), b"\0agents".hex())
"""The suffixes of the cursors that the native node issues (`query/list.rs`, `query/agent.rs`)."""


def list_type(item: type[Struct]) -> type[Struct]:
    """Creates the OpenAPI type of a list of `item`. For example, `TenantShown` gives `TenantList`."""
    fields: list[Any] = [
        ("items", list[item]),  # type: ignore[valid-type]
        ("next_cursor", str | None),
        ("revision", int),
        ("count", int | UnsetType | None, UNSET),
    ]
    return msgspec.defstruct(item.__name__.removesuffix("Shown") + "List", fields)


Read = Callable[[bytes], tuple[int, bytes, str | None, int | None]]
"""Takes a query as JSON, and returns the revision, the items as a JSON array, the next cursor and the count."""


class Page(NamedTuple):
    """One page of a list. `items` is a JSON array, and `cursor` is where the next page starts."""

    revision: int
    items: bytes
    cursor: str | None
    count: int | None  # type: ignore[assignment]


def page_reader(read: Read, filters: dict[str, Any], limit: int, cursor: str | None, count: bool) -> Callable[[], Page]:
    """Returns a function for `reads.run` that reads one page."""
    query = {**filters, "limit": limit, "count": count}
    if cursor is not None:
        query["cursor"] = cursor
    text = msgspec.json.encode(query)

    def read_page() -> Page:
        with checked_cursor(cursor):
            return Page(*read(text))

    return read_page


def answer(call: Call, read: Read, filters: dict[str, Any]) -> None:
    """Responds with the page selected by `filters` and by the query parameters `limit`, `cursor` and `count`."""
    params = call.query
    read_page = page_reader(read, filters, params.get("limit", LIMIT), params.get("cursor"), params.get("count", False))
    call.read(lambda: reads.run(call, read_page, lambda page: answer_items(call, *page)))


@contextmanager
def checked_cursor(cursor: str | None) -> Iterator[None]:
    """Turns the native node's ValueError for an invalid query or cursor into InvalidError."""
    try:
        yield
    except ValueError as error:
        raise InvalidError(str(error), field=None if cursor is None else "cursor") from error


def is_native_cursor(cursor: str) -> bool:
    """Returns whether a cursor was issued for a list of tasks, agents or similar objects.

    The endpoint that lists keys uses key names as cursors, and calls this to reject a cursor from another list.
    """
    return cursor.endswith(_CURSOR_ENDS)


def answer_items(call: Call, revision: int, items: bytes, cursor: str | None, count: int | None, **more: str) -> None:
    """Responds with already encoded items, plus `next_cursor`, `revision`, the fields in `more` and, if requested, `count`."""
    shown: dict[str, Any] = {"items": msgspec.Raw(items), "next_cursor": cursor, "revision": revision, **more}
    if call.query.get("count"):
        shown["count"] = count
    call.object(shown, revision)

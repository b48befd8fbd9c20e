"""Lists as every call answers them: a page of rendered items, where the next one begins, and how many match."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec
from msgspec import UNSET, Struct, UnsetType

from taskquorum.errors import InvalidError
from taskquorum_server.http.call import Call

LIMIT: Final = 100
"""Default number of items of a page."""


def list_type(item: type[Struct]) -> type[Struct]:
    """What a list of such items answers, for OpenAPI; `TenantShown` makes it `TenantList`."""
    fields: list[Any] = [
        ("items", list[item]),  # type: ignore[valid-type]
        ("next_cursor", str | None),
        ("revision", int),
        ("count", int | UnsetType | None, UNSET),
    ]
    return msgspec.defstruct(item.__name__.removesuffix("Shown") + "List", fields)


Read = Callable[[bytes], tuple[int, bytes, str | None, int | None]]
"""Takes a query as JSON; returns revision, JSON array, cursor and count."""


def answer(call: Call, read: Read, filters: dict[str, Any]) -> None:
    """Answers with the page that `filters` and the query's `limit`, `cursor` and `count` select."""
    params = call.query
    query = {**filters, "limit": params.get("limit", LIMIT), "count": params.get("count", False)}
    if "cursor" in params:
        query["cursor"] = params["cursor"]
    text = msgspec.json.encode(query)

    def show() -> None:
        try:
            revision, items, cursor, count = read(text)
        except ValueError as error:
            raise InvalidError(str(error), field="cursor" if "cursor" in params else None) from error
        answer_items(call, revision, items, cursor, count)

    call.read(show)


def answer_items(call: Call, revision: int, items: bytes, cursor: str | None, count: int | None) -> None:
    """`{"items","next_cursor","revision"}` around rendered items, and `count` if requested."""
    shown: dict[str, Any] = {"items": msgspec.Raw(items), "next_cursor": cursor, "revision": revision}
    if call.query.get("count"):
        shown["count"] = count
    call.object(shown, revision)

"""Reads all stored documents of one kind."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from taskquorum_server._native import StateReader
from taskquorum_server.http import lists

PAGE_ITEMS: Final = 1_000


def all_documents[T](state: StateReader, kind: str, tenant: str, decoder: msgspec.json.Decoder[list[T]]) -> Iterator[T]:
    """This can take long, so do not call it on the event loop's thread."""
    cursor = None
    while True:
        page = lists.page_reader(state.documents, {"kind": kind, "tenant": tenant}, PAGE_ITEMS, cursor, False)()
        yield from decoder.decode(page.items)
        if (cursor := page.cursor) is None:
            return

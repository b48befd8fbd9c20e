"""What a transaction of the mirror consists of."""

from __future__ import annotations

from typing import Any

from msgspec import Raw

Statement = tuple[Any, ...]
"""SQL and its arguments."""


class Documents(list[str | None]):
    """A column of JSON texts among a statement's arguments."""


def document(value: Raw) -> str | None:
    """The JSON text that the cluster sent; JSON's null is SQL's NULL."""
    text = bytes(value)
    return None if text == b"null" else text.decode()

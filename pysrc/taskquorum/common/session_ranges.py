"""Describes consecutive items of a session by their numbers and a digest, which a journal can hold in place of a copy.

typescript/src/agent/ranges.ts computes the same digest. It must never change, because recorded steps contain it.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, TypedDict

from taskquorum.common.blob import Blob
from taskquorum.common.session_items import SessionItems

STEP_NAME: Final = "ctx.session.range"
"""The name of the steps whose result is an `ItemRange`."""


class ItemRange(TypedDict):
    """The items whose numbers lie between `after` and `before`. `detail` is any further value that the reader has recorded."""

    after: int
    before: int
    digest: str
    detail: Any


def range_of(items: SessionItems, detail: Any) -> ItemRange:
    return {"after": items.first_number - 1, "before": items.last_number + 1, "digest": digest_of(items), "detail": detail}


def is_range_row(row: Mapping[str, Any]) -> bool:
    return bool(row["name"] == STEP_NAME and row["status"] == "completed")


def is_empty(recorded: ItemRange) -> bool:
    return recorded["before"] == recorded["after"] + 1


def describe_change(recorded: ItemRange) -> str:
    numbers = f"{recorded['after'] + 1} to {recorded['before'] - 1}"
    return f"the session's items {numbers}, which have been edited or deleted since the turn read them"


def digest_of(items: Sequence[Any]) -> str:
    return hashlib.sha256(b"".join(_pieces(items))).hexdigest()[:32]


def _pieces(value: Any) -> Iterator[bytes]:
    """Encodes a JSON value. JSON text would not do, because each language writes numbers and orders fields differently."""
    if isinstance(value, str):
        text = value.encode(errors="replace")
        yield b"s%d:%b" % (len(text), text)
    elif isinstance(value, dict):
        yield b"o%d:" % len(value)
        for name in sorted(value):
            yield from _pieces(name)
            yield from _pieces(value[name])
    elif isinstance(value, list):
        yield b"a%d:" % len(value)
        for item in value:
            yield from _pieces(item)
    elif isinstance(value, Blob):
        yield b"b" + value.sha256.encode()
    elif value is None:
        yield b"null"
    elif isinstance(value, bool):
        yield b"true" if value else b"false"
    else:
        # As in JavaScript, a number is parsed as a float, which may be infinite. The addition turns -0 into 0.
        yield b"n" + struct.pack(">d", float(str(value)) + 0)

"""Shapes of answers on keys, leases and transactions, for OpenAPI."""

from __future__ import annotations

from typing import Any

from msgspec import UNSET, Struct, UnsetType


class Key(Struct):
    key: str
    value: Any
    revision: int
    create_revision: int
    version: int
    lease: str | None


class KeyList(Struct):
    """Keys by name."""

    items: list[Key]
    next_cursor: str | None
    revision: int
    count: int | UnsetType | None = UNSET


class KeyWritten(Struct):
    key: str
    revision: int
    create_revision: int
    version: int


class KeyDeleted(Struct):
    key: str
    revision: int


class Lease(Struct):
    id: str
    ttl_ms: int
    revision: int


class LeaseShown(Lease):
    """`keys`: the first 1,000 by name."""

    expires_in_ms: int
    keys: list[str]


class LeaseChanged(Struct):
    id: str
    revision: int


class TransactionDone(Struct):
    """`succeeded`: `then` was done, else `else`. One result for each operation, as its own call would answer; a `get` of a
    key that does not exist has revision 0."""

    succeeded: bool
    results: list[dict[str, Any]]
    revision: int

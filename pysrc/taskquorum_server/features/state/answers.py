"""Response schemas for keys, leases and transactions, used for OpenAPI."""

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
    """Keys, ordered by name."""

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
    """A lease. `keys` lists the first 1,000 keys attached to it, ordered by name."""

    expires_in_ms: int
    keys: list[str]


class LeaseChanged(Struct):
    id: str
    revision: int


class TransactionDone(Struct):
    """The outcome of a transaction.

    `succeeded` is true if the `then` operations ran, and false if the `else` operations ran. `results` has one entry per
    operation, in the form that the equivalent single request returns. A `get` of a missing key has revision 0.
    """

    succeeded: bool
    results: list[dict[str, Any]]
    revision: int

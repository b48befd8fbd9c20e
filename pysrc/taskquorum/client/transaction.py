"""Optimistic transactions, which commit only if the keys that they read have not changed (Kung and Robinson, "On Optimistic
Methods for Concurrency Control", TODS 6(2), 1981).

All reads in one attempt use the same revision, so an attempt never sees a part of another transaction. A read-only transaction
therefore needs no check at the end.

A transaction is a function instead of a `with` block, because it has to run again after a conflict.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping
from typing import Any, Final, Protocol

import orjson

from taskquorum.client.mistakes import spec_to_wire
from taskquorum.client.task import Dag, Page, Task
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import encode
from taskquorum.errors import ConflictError, GoneError, NotFoundError

ATTEMPTS: Final = 16
"""The default number of attempts of a transaction."""
PAUSE_S: Final = 0.005
PAUSE_S_MAX: Final = 0.5


def pause_s(attempt: int) -> float:
    """Returns the pause after an attempt. It doubles each time, and is randomized so that competing transactions drift apart."""
    return random.uniform(0.5, 1.0) * min(PAUSE_S_MAX, PAUSE_S * 2.0**attempt)


def too_many_attempts(attempts: int) -> ConflictError:
    detail = (
        f"the transaction was not applied, because the keys that it read changed during each of its {attempts} attempts. "
        "Try again later, or raise `attempts`"
    )
    return ConflictError(detail, code="transaction_conflict")


class KeyStore(Protocol):
    """The client methods that a transaction uses."""

    async def kv_list(self, prefix: str = "", *, revision: int | None = None, limit: int = 100) -> Page: ...
    async def load(self, value: Any) -> Any: ...
    async def txn(self, body: Mapping[str, Any]) -> Mapping[str, Any]: ...


class Transaction:
    """One attempt of `AsyncClient.transaction`. Reads are sent immediately, and writes are collected until the commit."""

    def __init__(self, client: KeyStore) -> None:
        self._client = client
        self._revision: int | None = None
        self._first_read = asyncio.Lock()
        self._read: dict[str, tuple[int, Any]] = {}
        """The revision and value of each key that was read. The revision is 0 for a key that does not exist."""
        self._written: dict[str, Any] = {}
        self._operations: list[dict[str, Any]] = []
        self._stale = False

    async def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value, or `default` if it does not exist. The transaction's own writes are visible."""
        if key in self._written:
            return self._written[key] if self._written[key] is not _GONE else default
        if key not in self._read:
            fetched = await self._fetch(key)
            self._read.setdefault(key, fetched)  # Concurrent reads of one key return the same object, as consecutive ones do.
        revision, value = self._read[key]
        return value if revision else default

    async def _fetch(self, key: str) -> tuple[int, Any]:
        """Reads a key at the same revision as the transaction's first read.

        It lists the keys with this prefix instead of getting the key, because a list also reports the cluster's revision. If the
        key exists, it is the first item.
        """
        found = await self._list(key)
        shown = next((item for item in found.items if item["key"] == key), None)
        return (0, None) if shown is None else (int(shown["revision"]), await self._client.load(shown["value"]))

    async def _list(self, key: str) -> Page:
        # Other reads wait until the first has fixed the revision. If it fails or is cancelled, the next one takes its place.
        async with self._first_read:
            if self._revision is None:
                found = await self._client.kv_list(key, limit=1)
                self._revision = found.revision
                return found
        try:
            return await self._client.kv_list(key, revision=self._revision, limit=1)
        except GoneError:
            # The snapshot's revision has been compacted, so this attempt cannot commit and the function will run again.
            self._stale = True
            return await self._client.kv_list(key, limit=1)

    def put(self, key: str, value: Any, *, lease: str | None = None) -> None:
        """Writes a key when the transaction commits. Later changes to the `value` object are not included.

        Raises:
            NotJsonError: The value cannot be encoded as JSON.
        """
        text = orjson.Fragment(encode(value, f"the value of {key!r}"))
        self._written[key] = value
        self._operations.append({"put": {"key": key, "value": text} | ({} if lease is None else {"lease": lease})})

    async def delete(self, key: str) -> None:
        """Deletes a key when the transaction commits. Raises NotFoundError if the key does not exist."""
        if await self.get(key, _GONE) is _GONE:
            raise NotFoundError(f"cannot delete the key {key!r}, because it does not exist. Check with get() first", field="key")
        self._written[key] = _GONE
        self._operations.append({"delete": {"key": key}})

    def submit(self, spec: Task | Dag) -> str:
        """Submits a task or graph when the transaction commits, and returns the id that it will have."""
        wire = spec_to_wire(spec, "submit")
        self._operations.append({"submit": {"id": uuid7(), **wire}})
        return str(self._operations[-1]["submit"]["id"])

    def cancel(self, task_id: str, *, kill: bool = False) -> None:
        """Cancels a task when the transaction commits."""
        self._operations.append({"cancel": {"id": task_id, "mode": "kill" if kill else "cooperative"}})

    def do(self, operation: Mapping[str, Any]) -> None:
        """Adds any other operation, in the format of `POST /txn`."""
        self._operations.append(dict(operation))

    async def commit(self) -> bool:
        """Applies all operations if no key that was read has changed. Otherwise, returns False and applies nothing."""
        if self._stale:
            return False
        if not self._operations:
            return True
        conditions = [
            {"key": key, "field": "revision", "op": "eq", "value": revision} for key, (revision, _) in self._read.items()
        ]
        done = await self._client.txn({"if": conditions, "then": self._operations})
        return bool(done["succeeded"])


_GONE: Final = object()

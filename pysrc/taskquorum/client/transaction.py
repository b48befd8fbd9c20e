"""Optimistic transactions: what a function read must still hold when what it wrote is done (Kung and Robinson, "On Optimistic
Methods for Concurrency Control", TODS 6(2), 1981).

What always holds: all reads of one run are of one revision, so a run never sees half of another transaction; a transaction that
wrote nothing needs no check, because that revision was a state of the whole store.

A transaction is a function, not a `with` block, because it runs again after a conflict, and Python runs a block only once.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import orjson

from taskquorum.client.task import Dag, Task
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import encode
from taskquorum.errors import ConflictError, GoneError, NotFoundError

if TYPE_CHECKING:
    from taskquorum.client.state import StateCalls

ATTEMPTS: Final = 16
"""Runs of one transaction before it gives up."""
PAUSE_S: Final = 0.005
PAUSE_S_MAX: Final = 0.5


def pause_s(attempt: int) -> float:
    """Before the run after `attempt`: doubles, and is drawn anew so that those who met do not meet again."""
    return random.uniform(0.5, 1.0) * min(PAUSE_S_MAX, PAUSE_S * 2.0**attempt)


def too_many_attempts(attempts: int) -> ConflictError:
    detail = f"what the transaction read had changed after each of {attempts} runs: nothing was done"
    return ConflictError(detail, code="transaction_conflict")


class Transaction:
    """One run of an asynchronous client's transaction: reads at once, collects the rest for the end."""

    def __init__(self, client: StateCalls) -> None:
        self._client = client
        self._revision: int | None = None
        self._read: dict[str, tuple[int, Any]] = {}
        """By key: its revision, 0 if there is none, and the value."""
        self._written: dict[str, Any] = {}
        self._operations: list[dict[str, Any]] = []
        self._stale = False

    async def get(self, key: str, default: Any = None) -> Any:
        """The key's value, as this transaction has written it; `default` if there is none."""
        if key in self._written:
            return self._written[key] if self._written[key] is not _GONE else default
        if key not in self._read:
            self._read[key] = await self._fetch(key)
        revision, value = self._read[key]
        return value if revision else default

    async def _fetch(self, key: str) -> tuple[int, Any]:
        """The first read fixes the revision of all. Of the keys that begin with `key`, it comes first itself."""
        try:
            found = await self._client.kv_list(key, revision=self._revision, limit=1)
        except GoneError:
            # So slow that its past is forgotten: the next run reads anew.
            self._stale = True
            found = await self._client.kv_list(key, limit=1)
        if self._revision is None:
            self._revision = found.revision
        shown = next((item for item in found.items if item["key"] == key), None)
        return (0, None) if shown is None else (int(shown["revision"]), await self._client.load(shown["value"]))

    def put(self, key: str, value: Any, *, lease: str | None = None) -> None:
        """Writes the key, as the value is now, when the transaction is done. Raises NotJsonError for what JSON cannot hold."""
        text = orjson.Fragment(encode(value, f"the value of {key!r}"))
        self._written[key] = value
        self._operations.append({"put": {"key": key, "value": text} | ({} if lease is None else {"lease": lease})})

    async def delete(self, key: str) -> None:
        """Deletes the key when the transaction is done. Raises NotFoundError when there is none."""
        if await self.get(key, _GONE) is _GONE:
            raise NotFoundError(f"there is no key {key!r}", field="key")
        self._written[key] = _GONE
        self._operations.append({"delete": {"key": key}})

    def submit(self, spec: Task | Dag) -> str:
        """Submits a task or DAG when the transaction is done; returns its id."""
        wire = spec.to_wire()
        self._operations.append({"submit": {"id": uuid7(), **wire}})
        return str(self._operations[-1]["submit"]["id"])

    def cancel(self, task_id: str, *, kill: bool = False) -> None:
        """Cancels a task when the transaction is done."""
        self._operations.append({"cancel": {"id": task_id, "mode": "kill" if kill else "cooperative"}})

    def do(self, operation: Mapping[str, Any]) -> None:
        """Any other operation of `POST /txn`, as that takes it."""
        self._operations.append(dict(operation))

    async def commit(self) -> bool:
        """Does all of it if everything read still holds; False, and nothing done, if not."""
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

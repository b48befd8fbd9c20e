"""Tests optimistic transactions, which read from one revision and are retried if a key that they read has changed."""

from collections.abc import Mapping
from typing import Any

import pytest

from taskquorum.client.state import StateCalls
from taskquorum.client.task import Page, Task
from taskquorum.client.transaction import Transaction
from taskquorum.common.json_values import decode, encode
from taskquorum.errors import ConflictError, GoneError, NotFoundError


class Store(StateCalls):
    """An in-memory key store with full history. Each entry of `before_commit` is written just before one commit, to cause a
    conflict.
    """

    def __init__(self, **values: Any) -> None:
        self.revision = 1
        self.past: list[dict[str, tuple[int, Any]]] = [{}, {name: (1, value) for name, value in values.items()}]
        self.asked: list[Mapping[str, Any]] = []
        self.before_commit: list[dict[str, Any]] = []
        self.oldest = 0

    def write(self, **values: Any) -> None:
        self.revision += 1
        self.past.append(self.past[-1] | {name: (self.revision, value) for name, value in values.items()})

    def value(self, key: str) -> Any:
        return self.past[-1][key][1]

    async def load(self, value: Any) -> Any:
        return value

    async def kv_list(
        self, prefix: str = "", *, revision: int | None = None, limit: int = 100, cursor: str | None = None
    ) -> Page:
        at = self.revision if revision is None else revision
        if at < self.oldest:
            raise GoneError("compacted")
        found = sorted((key, found) for key, found in self.past[at].items() if key.startswith(prefix))[:limit]
        return Page([{"key": key, "revision": r, "value": value} for key, (r, value) in found], None, at, None)

    async def txn(self, body: Mapping[str, Any], *, idempotency_key: str | None = None) -> Mapping[str, Any]:
        self.asked.append(body)
        if self.before_commit:
            self.write(**self.before_commit.pop(0))
        now = self.past[-1]
        if any(now.get(condition["key"], (0, None))[0] != condition["value"] for condition in body["if"]):
            return {"succeeded": False, "results": []}
        steps = decode(encode(body["then"], "the operations"))
        self.write(**{step["put"]["key"]: step["put"]["value"] for step in steps if "put" in step})
        return {"succeeded": True, "results": []}


async def move(txn: Transaction) -> int:
    left = await txn.get("a", 0)
    txn.put("a", left - 1)
    txn.put("b", await txn.get("b", 0) + 1)
    return int(await txn.get("a"))


async def test_a_conflicting_transaction_is_retried_with_the_new_values() -> None:
    store = Store(a=5)
    store.before_commit = [{"a": 50}, {"b": 7}]
    assert await store.transaction(move) == 49
    assert (store.value("a"), store.value("b"), len(store.asked)) == (49, 8, 3)
    assert store.asked[0]["if"] == [
        {"key": "a", "field": "revision", "op": "eq", "value": 1},
        {"key": "b", "field": "revision", "op": "eq", "value": 0},
    ]


async def test_a_transaction_gives_up_after_its_last_attempt_without_writing() -> None:
    store = Store(a=5)
    store.before_commit = [{"a": number} for number in range(10)]
    with pytest.raises(ConflictError, match="each of its 2 attempts") as conflict:
        await store.transaction(move, attempts=2)
    assert (conflict.value.code, len(store.asked), "b" in store.past[-1]) == ("transaction_conflict", 2, False)


async def test_all_reads_see_one_revision_and_a_read_only_transaction_sends_no_commit() -> None:
    store = Store(a=1, b=1)

    async def read(txn: Transaction) -> tuple[int, int]:
        first = await txn.get("a")
        store.write(a=2, b=2)
        return first, await txn.get("b")

    assert await store.transaction(read) == (1, 1)
    assert store.asked == []


async def test_a_transaction_restarts_if_its_revision_has_been_compacted() -> None:
    store = Store(a=1, b=1)

    async def slow(txn: Transaction) -> tuple[int, int]:
        first = await txn.get("a")
        if store.oldest == 0:
            store.write(a=2, b=2)
            store.oldest = 2
        return first, await txn.get("b")

    assert await store.transaction(slow) == (2, 2)


async def test_a_deleted_key_is_missing_for_the_rest_of_the_transaction() -> None:
    store = Store(a=1)

    async def delete(txn: Transaction) -> str:
        await txn.delete("a")
        assert await txn.get("a", "none") == "none"
        with pytest.raises(NotFoundError):
            await txn.delete("a")
        txn.cancel("t")
        return txn.submit(Task("work"))

    task_id = await store.transaction(delete)
    [asked] = store.asked
    assert asked["then"][0] == {"delete": {"key": "a"}}
    assert asked["then"][1] == {"cancel": {"id": "t", "mode": "cooperative"}}
    assert asked["then"][2]["submit"]["id"] == task_id

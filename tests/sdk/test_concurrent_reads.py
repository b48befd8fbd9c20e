"""Tests that concurrent reads in a transaction see one revision."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from taskquorum import Client, ServerUnreachableError
from taskquorum.client.task import Page
from taskquorum.client.transaction import Transaction

from .test_transaction import Store


class BusyStore(Store):
    """Moves one unit from `a` to `b` while each response is on its way. Reads of `broken` fail, and those of `slow` hang."""

    def __init__(self) -> None:
        super().__init__(a=100, b=0)

    async def kv_list(self, prefix: str = "", **options: Any) -> Page:
        found = await super().kv_list(prefix, **options)
        self.write(a=self.value("a") - 1, b=self.value("b") + 1)
        await asyncio.sleep(60 if prefix == "slow" else 0.05)
        if prefix == "broken":
            raise ServerUnreachableError("no response")
        return found


async def total(txn: Transaction) -> int:
    return sum(await asyncio.gather(txn.get("a"), txn.get("b")))


async def test_gathered_reads_see_one_revision() -> None:
    assert await BusyStore().transaction(total) == 100


@pytest.mark.parametrize(("key", "error"), [("broken", ServerUnreachableError), ("slow", TimeoutError)])
async def test_reads_see_one_revision_if_the_first_fails_or_is_cancelled(key: str, error: type[Exception]) -> None:
    async def first(txn: Transaction) -> None:
        with pytest.raises(error):
            async with asyncio.timeout(0.1 if key == "slow" else None):
                await txn.get(key)

    assert await BusyStore().transaction(lambda txn: asyncio.gather(first(txn), total(txn))) == [None, 100]


def test_reads_from_threads_see_one_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    with Client("http://127.0.0.1:1") as client, ThreadPoolExecutor(2) as threads:
        monkeypatch.setattr(client.aio, "kv_list", BusyStore().kv_list)
        assert client.transaction(lambda txn: sum(threads.map(txn.get, "ab"))) == 100

"""Tests that tasks share the transfer of an input, and nothing else."""

import asyncio
import os
from collections import Counter

import pytest

from taskquorum import Blob
from taskquorum.agent.attempt import blob_cache
from taskquorum.agent.attempt.blob_cache import BlobCache
from taskquorum.client.blob_transfer import BlobTransfer
from taskquorum.common.json_values import TooLargeError
from tests.support.fleet import fleet_of

SHARED_NODES = 1


@pytest.mark.cluster
async def test_a_shared_input_is_transferred_once_and_each_task_gets_its_own_copy(shared, monkeypatch, tmp_path):
    transfers = Counter()

    def count(name):
        original = getattr(BlobTransfer, name)

        async def counted(*arguments):
            transfers[name] += 1
            return await original(*arguments)

        monkeypatch.setattr(BlobTransfer, name, counted)

    async def consume(ctx, data):
        await ctx.download_blob(data["file"], path := tmp_path / ctx.task_id)
        data["rows"].pop()
        return [len(data["rows"]), path.read_text(), (await ctx.read_blob(data["file"])).decode()]

    async with fleet_of(shared, consume) as fleet:
        data = {"file": await fleet.client.upload_blob(b"text"), "rows": [os.urandom(5_000).hex() for _ in range(200)]}
        count("upload")
        count("fetch")
        submitted = await fleet.client.submit_many([fleet.task("consume", data) for _ in range(8)])
        # A wait of the client would download each task's data too.
        for task in submitted:
            await asyncio.to_thread(shared.leader().call, "GET", f"/tasks/distributed/{task.id}?wait_ms=30000", timeout_s=40)
        results = [await fleet.client.result(task.id) for task in submitted]
    assert results == [[199, "text", "text"]] * 8
    assert transfers == {"upload": 1, "fetch": 2}


class Source:
    """Serves each blob as its name, repeated to its real size."""

    def __init__(self):
        self.reads = []
        self.open = asyncio.Event()
        self.open.set()

    async def read(self, blob, bytes_max):
        self.reads.append(blob.sha256[0])
        await self.open.wait()
        if bytes_max < 4:
            raise TooLargeError("value", 4, bytes_max)
        return blob.sha256[:4].encode()


def named(letter, size=4):
    return Blob(letter * 64, size)


async def test_the_cache_is_bounded_and_separates_tenants():
    cache, source = BlobCache(bytes_max=8), Source()
    for tenant, letter in ["1a", "1b", "1a", "1c", "1a", "1b", "2b"]:
        assert await cache.read(tenant, named(letter), source) == letter.encode() * 4
    assert source.reads == list("abcbb")
    assert [await cache.read("1", named("d", size), source) for size in (None, 9, 3)] == [None] * 3


async def test_downloads_in_progress_count_and_outlast_a_cancelled_reader():
    cache, source = BlobCache(bytes_max=4), Source()
    source.open.clear()
    first, second = (asyncio.create_task(cache.read("1", named("a"), source)) for _ in range(2))
    await asyncio.sleep(0)
    assert await cache.read("1", named("b"), source) is None
    first.cancel()
    source.open.set()
    assert await second == b"aaaa"


async def test_an_unused_blob_leaves_the_cache(monkeypatch):
    monkeypatch.setattr(blob_cache, "IDLE_S", 0)
    cache, source = BlobCache(), Source()
    for _ in range(2):
        await cache.read("1", named("a"), source)
        await asyncio.sleep(0.001)
    assert source.reads == ["a", "a"]

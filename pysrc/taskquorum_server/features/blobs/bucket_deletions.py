"""Removes deleted blobs from the bucket in batches, on background threads that do not delay uploads."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import Final

import msgspec

from taskquorum_server.features.blobs.bucket import DELETIONS_MAX, Bucket
from taskquorum_server.features.blobs.home import Home
from taskquorum_server.features.blobs.store import THREADS, BlobStore

MOVE_CHECK_S: Final = 1.0


class BucketDeletions:
    """A queue of objects to delete from the bucket. Use it only from the event loop.

    Names are dropped after an error, and the next scan of the bucket finds them again. The same holds while the cluster runs at
    unconfirmed addresses or from a moved directory, because it may then be a copy whose original still needs the objects
    (invariants.md: copy-never-disturbs).
    """

    def __init__(self, store: BlobStore, bucket: Bucket, home: Home, scan: Callable[[], None]) -> None:
        self._home = home
        self._scan = scan
        self._store = store
        self._bucket = bucket
        self._names: set[str] = set()
        self._is_working = False

    async def delete(self, name: str) -> None:
        """Queues a name. The first caller works through the queue, and the others return at once. Raises OSError."""
        self._names.add(name)
        if self._is_working:
            return
        self._is_working = True
        try:
            while self._names:
                if await self._has_moved():
                    await self._scan_when_confirmed()
                    return
                batch = list(islice(self._names, DELETIONS_MAX))
                self._names.difference_update(batch)
                await self._delete_batch(batch)
        finally:
            self._is_working = False
            self._names.clear()

    async def _has_moved(self) -> bool:
        status = msgspec.json.decode(await asyncio.to_thread(self._store.node.native.status))
        return self._home.has_moved or any(node.get("new_address") for node in status["nodes"])

    async def _scan_when_confirmed(self) -> None:
        while await self._has_moved():
            self._names.clear()
            await asyncio.sleep(MOVE_CHECK_S)
        self._scan()

    async def _delete_batch(self, names: list[str]) -> None:
        run = self._store.in_background
        left = names if len(names) == 1 else await run(self._bucket.delete_many, names)
        for first in range(0, len(left), THREADS):
            await asyncio.gather(*(run(self._bucket.delete, name) for name in left[first : first + THREADS]))

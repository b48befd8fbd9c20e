"""Removes deleted blobs from the bucket in batches, on background threads that do not delay uploads."""

from __future__ import annotations

import asyncio
from itertools import islice

from taskquorum_server.features.blobs.bucket import DELETIONS_MAX, Bucket
from taskquorum_server.features.blobs.store import THREADS, BlobStore


class BucketDeletions:
    """A queue of objects to delete from the bucket. Use it only from the event loop.

    Names are dropped after an error, and the next scan of the bucket finds them again.
    """

    def __init__(self, store: BlobStore, bucket: Bucket) -> None:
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
                batch = list(islice(self._names, DELETIONS_MAX))
                self._names.difference_update(batch)
                await self._delete_batch(batch)
        finally:
            self._is_working = False
            self._names.clear()

    async def _delete_batch(self, names: list[str]) -> None:
        run = self._store.in_background
        left = names if len(names) == 1 else await run(self._bucket.delete_many, names)
        for first in range(0, len(left), THREADS):
            await asyncio.gather(*(run(self._bucket.delete, name) for name in left[first : first + THREADS]))

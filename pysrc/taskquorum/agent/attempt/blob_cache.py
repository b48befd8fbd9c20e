"""Lets the tasks of one agent share the download of a blob.

The cache holds bytes, which cannot be changed, and each task decodes its own value from them. A tenant's tasks get only what was
downloaded for that tenant.
"""

from __future__ import annotations

import asyncio
import os
from dataclasses import dataclass, field
from typing import Final

from taskquorum.client.blob_transfer import BlobTransfer, replacing
from taskquorum.client.transport import Link
from taskquorum.common.blob import Blob
from taskquorum.common.json_values import TooLargeError
from taskquorum.common.offloading import Source

CACHE_BYTES_MAX: Final = 128 << 20
ENTRIES_MAX: Final = 1_024
IDLE_S: Final = 30.0
"""How long a blob is kept after its last use. An idle agent therefore holds no data, including data that has been deleted."""

type _Key = tuple[str, str]


@dataclass(slots=True)
class _Entry:
    size: int
    content: bytes | None = None
    readers: int = 0
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held during the download. If its reader is cancelled or fails, the next reader downloads the blob."""
    expiry: asyncio.TimerHandle | None = None


class BlobCache:
    """The blobs that were read last. Use it only on the agent's event loop."""

    def __init__(self, bytes_max: int = CACHE_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._entries: dict[_Key, _Entry] = {}
        """The entry that was used last comes last. Downloads in progress count with their whole size."""
        self._bytes = 0

    async def read(self, tenant: str, blob: Blob, source: BlobTransfer) -> bytes | None:
        """Returns the blob's content, or None if it does not fit into the cache."""
        key = (tenant, blob.sha256)
        entry = self._entries.pop(key, None) or self._reserve(blob.size)
        if entry is None:
            return None
        self._entries[key] = entry
        if entry.expiry is not None:
            entry.expiry.cancel()
        entry.readers += 1
        try:
            async with entry.turn:
                if entry.content is None:
                    entry.content = await source.read(blob, entry.size)
        except TooLargeError:
            return None  # The reference understates the size.
        finally:
            entry.readers -= 1
            if entry.readers == 0 and entry.content is None:
                self._drop(key)
            elif entry.readers == 0:
                entry.expiry = asyncio.get_running_loop().call_later(IDLE_S, self._drop, key)
        return entry.content

    def _reserve(self, size: int | None) -> _Entry | None:
        if size is None or not 0 <= size <= self._bytes_max:
            return None
        while self._bytes + size > self._bytes_max or len(self._entries) >= ENTRIES_MAX:
            oldest = next((key for key, entry in self._entries.items() if entry.readers == 0), None)
            if oldest is None:
                return None
            self._drop(oldest)
        self._bytes += size
        return _Entry(size)

    def _drop(self, key: _Key) -> None:
        entry = self._entries.pop(key)
        self._bytes -= entry.size
        if entry.expiry is not None:
            entry.expiry.cancel()


class CachedBlobs:
    """The blobs of one tenant, read through the agent's cache."""

    def __init__(self, link: Link, tenant: str, cache: BlobCache) -> None:
        self._transfer = BlobTransfer(link, tenant)
        self._tenant = tenant
        self._cache = cache

    async def upload(self, source: Source) -> Blob:
        return await self._transfer.upload(source)

    async def read(self, blob: Blob, bytes_max: int | None = None) -> bytes:
        is_too_large = bytes_max is not None and (blob.size or 0) > bytes_max
        content = None if is_too_large else await self._cache.read(self._tenant, blob, self._transfer)
        if content is None:
            return await self._transfer.read(blob, bytes_max)
        if bytes_max is not None and len(content) > bytes_max:
            raise TooLargeError("value", len(content), bytes_max)
        return content

    async def download(self, blob: Blob, path: str | os.PathLike[str]) -> None:
        async with replacing(path) as file:
            if (content := await self._cache.read(self._tenant, blob, self._transfer)) is None:
                await self._transfer.fetch(blob, file, None)
            else:
                await asyncio.to_thread(file.write, content)

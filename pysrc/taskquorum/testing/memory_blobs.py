"""Blobs of a `TaskEnvironment`."""

from __future__ import annotations

import asyncio
import hashlib
import os
from pathlib import Path

from taskquorum.common.blob import Blob
from taskquorum.common.offloading import Source
from taskquorum.errors import NotFoundError


class MemoryBlobs:
    """What a cluster is to `ctx.upload_blob`, and to the test that gives a function a blob or reads the one that it made."""

    def __init__(self) -> None:
        self._contents: dict[str, bytes] = {}

    def add(self, source: Source) -> Blob:
        """Keeps bytes, or the file at a path."""
        content = Path(source).read_bytes() if isinstance(source, str | os.PathLike) else bytes(source)
        blob = Blob(hashlib.sha256(content).hexdigest(), len(content))
        self._contents[blob.sha256] = content
        return blob

    def __getitem__(self, blob: Blob) -> bytes:
        if blob.sha256 not in self._contents:
            raise NotFoundError(f"the tenant has no blob {blob.sha256}", code="unknown_blob")
        return self._contents[blob.sha256]

    async def upload(self, source: Source) -> Blob:
        return await asyncio.to_thread(self.add, source)

    async def read(self, blob: Blob, bytes_max: int | None = None) -> bytes:
        return self[blob]

    async def download(self, blob: Blob, path: str | os.PathLike[str]) -> None:
        await asyncio.to_thread(Path(path).write_bytes, self[blob])

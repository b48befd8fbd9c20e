"""The in-memory blob store of a `TaskEnvironment`."""

from __future__ import annotations

import asyncio
import hashlib
import os
from pathlib import Path

from taskquorum.common.blob import Blob
from taskquorum.common.offloading import Source
from taskquorum.errors import NotFoundError


class MemoryBlobs:
    """Stores blobs in memory. A test uses it to give a blob to a task function, or to read a blob that the function uploaded."""

    def __init__(self) -> None:
        self._contents: dict[str, bytes] = {}
        self.missed: list[str] = []
        """The SHA-256 of each blob that was asked for but is not stored."""

    def add(self, source: Source) -> Blob:
        """Stores bytes or the content of a file, and returns the `Blob` that refers to it."""
        content = Path(source).read_bytes() if isinstance(source, str | os.PathLike) else bytes(source)
        blob = Blob(hashlib.sha256(content).hexdigest(), len(content))
        self._contents[blob.sha256] = content
        return blob

    def share(self, other: MemoryBlobs) -> None:
        """Makes both stores hold the blobs of either, from now on."""
        other._contents |= self._contents
        self._contents = other._contents

    def __getitem__(self, blob: Blob) -> bytes:
        if blob.sha256 not in self._contents:
            self.missed.append(blob.sha256)
            raise NotFoundError(
                f"the blob {blob.sha256} was not found. Add its content with environment.blobs.add() first.", code="unknown_blob"
            )
        return self._contents[blob.sha256]

    async def upload(self, source: Source) -> Blob:
        return await asyncio.to_thread(self.add, source)

    async def read(self, blob: Blob, bytes_max: int | None = None) -> bytes:
        return self[blob]

    async def download(self, blob: Blob, path: str | os.PathLike[str]) -> None:
        await asyncio.to_thread(Path(path).write_bytes, self[blob])

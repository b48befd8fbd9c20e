"""Finds a blob's row in the state, and reads its content from the disk, the bucket or another node.

Call the methods from the event loop. Disk and network I/O runs on threads, one chunk at a time, so a large blob neither starves
other blobs nor uses more memory than they do.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec

from taskquorum.errors import ProblemError
from taskquorum_server._native import BLOB_CHUNK_BYTES_MAX, BLOBS_DIR, Blobs, NativeError
from taskquorum_server.features.blobs.bucket import Bucket, ObjectDamagedError, ObjectMissingError
from taskquorum_server.features.blobs.files import BlobFiles
from taskquorum_server.features.blobs.schema import BlobShown
from taskquorum_server.http import problems
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node, Outcome

T = TypeVar("T")

THREADS: Final = 4
"""Threads per pool. The pools are separate so that an unresponsive node cannot delay disk reads, and a long upload to the bucket
cannot delay reads from it.
"""
_decode: Final = msgspec.json.Decoder(BlobShown).decode


class BlobStore:
    """Gives one node access to blob rows and blob content."""

    def __init__(self, node: Node, native: Blobs, data_dir: Path, bucket_url: str) -> None:
        self.node = node
        self.native = native
        _, self.raft_id, self.is_observer = native.identity()
        self.files = BlobFiles(data_dir / BLOBS_DIR)
        self.bucket = Bucket(bucket_url, lambda: native.identity()[0]) if bucket_url else None
        self.on_doubt: Callable[[BlobShown], None] = lambda blob: None
        """Called when a read suggests that this node's copy of a blob is missing or damaged."""
        self._pools = {name: ThreadPoolExecutor(THREADS, f"blobs-{name}") for name in ("disk", "network", "bucket", "background")}

    def close(self) -> None:
        if self.bucket is not None:
            self.bucket.is_closed = True
        for pool in self._pools.values():
            pool.shutdown(wait=False, cancel_futures=True)

    async def on_disk(self, function: Callable[..., T], *arguments: Any) -> T:
        return await asyncio.wrap_future(self._pools["disk"].submit(function, *arguments))

    async def in_bucket(self, function: Callable[..., T], *arguments: Any) -> T:
        return await asyncio.wrap_future(self._pools["bucket"].submit(function, *arguments))

    async def in_background(self, function: Callable[..., T], *arguments: Any) -> T:
        """Runs work on the bucket that no request waits for."""
        return await asyncio.wrap_future(self._pools["background"].submit(function, *arguments))

    def find(self, tenant: str, sha256: str) -> BlobShown | None:
        """Returns the blob's row in this node's state, or None."""
        _, text = self.native.get(tenant, sha256)
        return None if text is None else _decode(text)

    def is_holder(self, blob: BlobShown) -> bool:
        """Returns whether the state lists this node as having the blob's file."""
        return any(int(copy.raft_id, 16) == self.raft_id for copy in blob.copies)

    async def report(self, blob: BlobShown, copy: str) -> None:
        """Records the status of this node's copy in the Raft log. Raises ProblemError, which is NotFoundError if the blob was
        deleted.
        """
        applied: asyncio.Future[Outcome | ProblemError] = asyncio.get_running_loop().create_future()

        def ended(outcome: Outcome | ProblemError) -> None:
            if not applied.done():
                applied.set_result(outcome)

        command = cmd.ReportBlob(cmd.BlobId(blob.tenant, blob.sha256, blob.create_revision), self.raft_id, copy=copy)
        self.node.propose((command,), lambda outcomes: ended(outcomes[0]), ended)
        outcome = await applied
        if isinstance(outcome, ProblemError):
            raise outcome
        if outcome.refusal:
            raise problems.from_outcome(outcome)

    async def read(self, blob: BlobShown, start: int, stop: int) -> AsyncGenerator[bytes]:
        """Yields a range of a blob from the first available source, and falls back to the next source on failure. Raises OSError.

        When the whole blob is read, its SHA-256 is verified before the last chunk is yielded.
        """
        digest = hashlib.sha256() if (start, stop) == (0, blob.bytes) else None
        failures = []
        is_missing = False
        for name, pool, source in self._sources(blob) if start < stop else ():
            chunks = source(start, stop)
            try:
                while start < stop:
                    chunk = await asyncio.wrap_future(self._pools[pool].submit(_next, chunks, digest))
                    start += len(chunk)
                    if start < stop or digest is None or digest.hexdigest() == blob.sha256:
                        yield chunk
            except (OSError, NativeError) as error:
                failures.append(f"{name}: {error}")
                is_missing = isinstance(error, ObjectMissingError)
                if pool == "disk" or isinstance(error, ObjectMissingError | ObjectDamagedError):
                    self.on_doubt(blob)
            else:
                break
        if start < stop and is_missing:
            raise ObjectMissingError(f"the blob {blob.sha256} is missing from the bucket. Upload it again")
        if start < stop:
            raise OSError(
                f"no copy of the blob {blob.sha256} can be read ({'; '.join(failures) or _why_none(blob)}). Retry, and "
                "check the nodes or the bucket if this persists"
            )
        if digest is not None and digest.hexdigest() != blob.sha256:
            self.on_doubt(blob)
            raise OSError(
                f"a copy of the blob {blob.sha256} is damaged: its content does not match its SHA-256. Retry, or upload "
                "the blob again if this persists"
            )

    def _sources(self, blob: BlobShown) -> Iterator[tuple[str, str, Callable[[int, int], Iterator[bytes]]]]:
        """Yields the name, thread pool and reader of each source. Other nodes are shuffled so that retries do not always hit a
        damaged copy.
        """
        if self.is_holder(blob):
            yield "this node", "disk", partial(self.files.read, blob.file_name)
        if blob.in_bucket and self.bucket is not None:
            yield "the bucket", "network", partial(self.bucket.read, blob.file_name)
        for copy in random.sample(blob.copies, len(blob.copies)):
            if (raft_id := int(copy.raft_id, 16)) != self.raft_id:
                yield copy.node_id, "network", partial(self._read_from, raft_id, blob)

    def _read_from(self, raft_id: int, blob: BlobShown, start: int, stop: int) -> Iterator[bytes]:
        name = (blob.tenant, blob.sha256, blob.create_revision)
        for offset in range(start, stop, BLOB_CHUNK_BYTES_MAX):
            yield self.native.read_from(raft_id, name, offset, min(BLOB_CHUNK_BYTES_MAX, stop - offset))


def _next(chunks: Iterator[bytes], digest: hashlib._Hash | None) -> bytes:
    chunk = next(chunks, b"")
    if not chunk:
        raise OSError("a stored copy of the blob is damaged: it is shorter than the blob. Retry, or upload the blob again")
    if digest is not None:
        digest.update(chunk)
    return chunk


def _why_none(blob: BlobShown) -> str:
    return "it is in a bucket, and this node has no --blob-bucket" if blob.in_bucket else "no node has it"

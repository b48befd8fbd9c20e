"""Where a node finds a blob: its row in the state, and its bytes on the disk, in the bucket or on another node.

Its methods belong to the event loop; what waits for a disk or a network runs on threads, a chunk at a time, so that a large blob
takes turns with the others and costs no more memory than they do.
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
from taskquorum_server.features.blobs.bucket import Bucket
from taskquorum_server.features.blobs.files import BlobFiles
from taskquorum_server.features.blobs.schema import BlobShown
from taskquorum_server.http import problems
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node, Outcome

T = TypeVar("T")

THREADS: Final = 4
"""Of each pool. A member that does not answer holds up no read of the disk, nor a long upload to the bucket a read of that."""
_decode: Final = msgspec.json.Decoder(BlobShown).decode


class BlobStore:
    """One node's."""

    def __init__(self, node: Node, native: Blobs, data_dir: Path, bucket_url: str) -> None:
        self.node, self.native = node, native
        _, self.raft_id, self.is_observer = native.identity()
        self.files = BlobFiles(data_dir / BLOBS_DIR)
        self.bucket = Bucket(bucket_url, lambda: native.identity()[0]) if bucket_url else None
        self.on_doubt: Callable[[BlobShown], None] = lambda blob: None
        """A read has given reason to check this node's file."""
        self._pools = {name: ThreadPoolExecutor(THREADS, f"blobs-{name}") for name in ("disk", "network", "bucket")}

    def close(self) -> None:
        if self.bucket is not None:
            self.bucket.is_closed = True
        for pool in self._pools.values():
            pool.shutdown(wait=False, cancel_futures=True)

    async def on_disk(self, function: Callable[..., T], *arguments: Any) -> T:
        return await asyncio.wrap_future(self._pools["disk"].submit(function, *arguments))

    async def in_bucket(self, function: Callable[..., T], *arguments: Any) -> T:
        return await asyncio.wrap_future(self._pools["bucket"].submit(function, *arguments))

    def find(self, tenant: str, sha256: str) -> BlobShown | None:
        """As this node's state has it."""
        _, text = self.native.get(tenant, sha256)
        return None if text is None else _decode(text)

    def is_holder(self, blob: BlobShown) -> bool:
        """Whether the state says that this node has the file."""
        return any(int(copy.raft_id, 16) == self.raft_id for copy in blob.copies)

    async def report(self, blob: BlobShown, copy: str) -> None:
        """Says in the log what became of this node's copy. Raises ProblemError: NotFoundError when the blob was deleted."""
        applied: asyncio.Future[Outcome | ProblemError] = asyncio.get_running_loop().create_future()

        def ended(outcome: Outcome | ProblemError) -> None:
            if not applied.done():
                applied.set_result(outcome)

        command = cmd.ReportBlob(cmd.BlobId(blob.tenant, blob.sha256, blob.create_revision), self.raft_id, copy)
        self.node.propose((command,), lambda outcomes: ended(outcomes[0]), ended)
        outcome = await applied
        if isinstance(outcome, ProblemError):
            raise outcome
        if outcome.refusal:
            raise problems.from_outcome(outcome)

    async def read(self, blob: BlobShown, start: int, stop: int) -> AsyncGenerator[bytes, None]:
        """The bytes from the first source that has them, and from the next where that fails. Raises OSError.

        A whole blob is compared with its SHA-256 before its last chunk is given."""
        digest = hashlib.sha256() if (start, stop) == (0, blob.bytes) else None
        failures = []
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
                if pool == "disk":
                    self.on_doubt(blob)
            else:
                break
        if start < stop:
            raise OSError(f"no copy of the blob {blob.sha256} can be read ({'; '.join(failures) or _why_none(blob)})")
        if digest is not None and digest.hexdigest() != blob.sha256:
            self.on_doubt(blob)
            raise OSError(f"a copy of the blob {blob.sha256} is damaged: its bytes have another SHA-256")

    def _sources(self, blob: BlobShown) -> Iterator[tuple[str, str, Callable[[int, int], Iterator[bytes]]]]:
        """Name, pool and reader of each. Other nodes come in any order, so that a damaged copy is not asked for ever."""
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
        raise OSError("it ends too early")
    if digest is not None:
        digest.update(chunk)
    return chunk


def _why_none(blob: BlobShown) -> str:
    return "it is in a bucket, and this node has no --blob-bucket" if blob.in_bucket else "no node has it"

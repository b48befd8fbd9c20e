"""Uploads and downloads blobs in parts, and switches to another node when one fails.

Memory use does not grow with the size of a file. Downloaded bytes are returned only after their SHA-256 has been verified, and a
downloaded file gets its final name only when it is complete.
"""

from __future__ import annotations

import asyncio
import hashlib
import io
import os
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final

import aiohttp

from taskquorum.client.transport import Link, backoff_s, may_repeat
from taskquorum.common.blob import Blob
from taskquorum.common.json_values import TooLargeError
from taskquorum.common.offloading import Source
from taskquorum.errors import NotFoundError, ProblemError, ServerUnreachableError

RESTARTS_MAX: Final = 10
"""Maximum number of times that an upload restarts after a leader change, or a download restarts after a checksum error."""
STORED_BYTES_PER_S_MIN: Final = 2 << 20
"""The slowest expected replication rate. An upload waits `timeout_s`, plus the time to copy the blob at this rate."""
PART_BYTES_MIN: Final = 8 << 10
"""The smallest part size. If a proxy rejects even parts of this size, the upload fails with the proxy's 413."""
UNANSWERED_PART_BYTES_MIN: Final = 512 << 10
"""When an upload request gets no response, the part size is halved, but not below this size.

The cause is usually an outage, which smaller parts would not fix.
"""
WRITE_BYTES: Final = 1 << 20
_OCTETS: Final = {"Content-Type": "application/octet-stream"}


class BlobTransfer:
    """Transfers the blobs of one tenant. With a tenant of None, the token's tenant is used."""

    def __init__(self, link: Link, tenant: str | None, follows_references: bool = False) -> None:
        """With `follows_references`, a blob is read from the tenant that its `Blob` object names.

        Agents must leave it off, so that a task reads only the blobs of its own tenant.
        """
        self._link = link
        self._tenant = tenant
        self._follows_references = follows_references

    async def upload(self, source: Source) -> Blob:
        """Uploads a blob. Uploading the same bytes again sends only the parts that the cluster does not have yet."""
        with await asyncio.to_thread(_open, source) as file:
            sha256, size = await asyncio.to_thread(_measure, file)
            begin = partial(self._call, "POST", "/blobs", json={"sha256": sha256, "bytes": size})
            state = await begin()
            deadline = None
            restarts = 0
            while state["status"] != "stored":
                try:
                    if (offset := state["received"]) < size:
                        state = await self._send_part(file, sha256, offset, size)
                        deadline = None
                    else:
                        deadline = deadline or time.monotonic() + self._link.timeout_s + size / STORED_BYTES_PER_S_MIN
                        state = await self._finish(sha256, state, deadline)
                except NotFoundError as error:
                    if error.code != "unknown_blob":
                        raise
                    state = await begin()  # An operator has deleted the unfinished upload.
                restarts += state["received"] < min(offset + 1, size)
                if restarts > RESTARTS_MAX:
                    raise ServerUnreachableError(
                        f"the upload of blob {sha256} restarted {restarts} times because the leader keeps changing. Check "
                        "`taskquorum cluster status`, then upload it again"
                    )
        return Blob(sha256, size, state["tenant"])

    async def _send_part(self, file: BinaryIO, sha256: str, offset: int, size: int) -> Any:
        """Sends the next part, and halves it until the proxy accepts its size."""
        link = self._link
        part = await asyncio.to_thread(_read_part, file, offset, size, link.blob_part_bytes)
        while True:
            try:
                return await self._call("PUT", f"/blobs/{sha256}/parts/{offset}", body=part, headers=_OCTETS)
            except ProblemError as error:
                if error.status != 413 or len(part) <= PART_BYTES_MIN:
                    raise
            except ServerUnreachableError:
                # Some proxies close the connection instead of responding, and a slow network cannot send a large part in time.
                link.blob_part_bytes = min(link.blob_part_bytes, max(UNANSWERED_PART_BYTES_MIN, len(part) // 2))
                raise
            link.blob_part_bytes = min(link.blob_part_bytes, max(PART_BYTES_MIN, len(part) // 2))
            part = part[: link.blob_part_bytes]

    async def _finish(self, sha256: str, state: Any, deadline: float) -> Any:
        if time.monotonic() > deadline:
            nodes = ", ".join(copy["node_id"] for copy in state["copies"]) or "no node"
            raise ServerUnreachableError(
                f"blob {sha256} was not copied to a majority of the nodes in time (stored on: {nodes}). Check the logs of "
                "the nodes, then upload it again"
            )
        return await self._call("POST", f"/blobs/{sha256}/finish")

    async def _call(self, method: str, path: str, **request: Any) -> Any:
        """Makes an upload request and returns the upload's state. A proxy's error page is treated as an outage."""
        params = None if self._tenant is None else {"tenant": self._tenant}
        outage = f"{method} {path}: the response did not come from a node; check the proxy in front of the cluster"
        try:
            state = (await self._link.call(method, path, params=params, safe=True, **request)).body
        except ProblemError as error:
            if error.code == "unknown" and error.status in (404, 408):
                raise ServerUnreachableError(f"{outage} (status {error.status})") from error
            raise
        if not isinstance(state, dict) or "received" not in state:
            raise ServerUnreachableError(outage)
        return state

    async def read(self, blob: Blob, bytes_max: int | None = None) -> bytes:
        with io.BytesIO() as buffer:
            await self.fetch(blob, buffer, bytes_max)
            return buffer.getvalue()

    async def download(self, blob: Blob, path: str | os.PathLike[str]) -> None:
        async with replacing(path) as file:
            await self.fetch(blob, file, None)

    async def fetch(self, blob: Blob, file: BinaryIO, bytes_max: int | None) -> None:
        """Downloads a blob, and starts over on the next server if the checksum does not match."""
        for _ in range(RESTARTS_MAX):
            download = _Download(file, bytes_max)
            await self._resume(blob, download)
            if download.digest.hexdigest() == blob.sha256:
                return
            self._link.next_server(self._link.server)
        raise ServerUnreachableError(
            f"every copy of blob {blob.sha256} that was read is damaged. Upload the same content again, or restore a backup"
        )

    async def _resume(self, blob: Blob, download: _Download) -> None:
        """Downloads the rest of a blob. If a connection breaks, the next server continues from the same offset."""
        link = self._link
        tenant = (blob.tenant if self._follows_references else None) or self._tenant
        attempt = 0
        deadline = time.monotonic() + link.timeout_s
        closings = link.closings
        while True:
            server = link.server
            before = download.size
            pieces = link.read_bytes(f"/blobs/{blob.sha256}", {} if tenant is None else {"tenant": tenant}, before)
            try:
                async with aclosing(pieces):
                    async for piece in pieces:
                        await download.add(piece)
                return await download.flush()
            except ProblemError as error:
                if error.status == 416:  # All bytes had already arrived when the previous connection broke.
                    return await download.flush()
                if not may_repeat(error, safe=True):
                    raise
                failure: Exception = error
            except (aiohttp.ClientError, TimeoutError) as error:
                failure = error
            link.next_server(server)
            attempt += 1
            if download.size > before:
                attempt = 1
                deadline = time.monotonic() + link.timeout_s
            if link.closings != closings or time.monotonic() >= deadline:
                raise ServerUnreachableError(
                    f"could not download blob {blob.sha256} from any server ({str(failure) or 'no response'}). Check that "
                    "the cluster is running, and try again"
                ) from failure
            await asyncio.sleep(backoff_s(attempt))


class _Download:
    """Buffers downloaded bytes, and writes and hashes them on a worker thread."""

    def __init__(self, file: BinaryIO, bytes_max: int | None) -> None:
        self.digest = hashlib.sha256()
        self.size = 0
        self._file = file
        self._bytes_max = bytes_max
        self._unwritten = bytearray()
        file.seek(0)
        file.truncate()

    async def add(self, piece: bytes) -> None:
        self.size += len(piece)
        if self._bytes_max is not None and self.size > self._bytes_max:
            raise TooLargeError("value", self.size, self._bytes_max)
        self._unwritten += piece
        if len(self._unwritten) >= WRITE_BYTES:
            await self.flush()

    async def flush(self) -> None:
        unwritten, self._unwritten = self._unwritten, bytearray()
        await asyncio.to_thread(self._write, unwritten)

    def _write(self, data: bytearray) -> None:
        self._file.write(data)
        self.digest.update(data)


@asynccontextmanager
async def replacing(path: str | os.PathLike[str]) -> AsyncIterator[BinaryIO]:
    """Yields a new file that gets the name `path` if the block ends normally."""
    target = Path(path)
    draft = target.with_name(f".{target.name[:100]}.part-{os.urandom(4).hex()}")
    try:
        with await asyncio.to_thread(lambda: draft.open("xb")) as file:
            yield file
        await asyncio.to_thread(draft.replace, target)
    finally:
        draft.unlink(missing_ok=True)


def _open(source: Source) -> BinaryIO:
    if not isinstance(source, str | os.PathLike):
        return io.BytesIO(source)
    if Path(source).exists() and not Path(source).is_file():
        raise OSError(
            f"cannot upload {source}: it is not a regular file, and an upload reads its source twice. Save the data to a "
            "file, or pass bytes"
        )
    return Path(source).open("rb")


def _measure(file: BinaryIO) -> tuple[str, int]:
    """Returns the SHA-256 and the size of a file."""
    digest = hashlib.sha256()
    size = 0
    while part := file.read(WRITE_BYTES):
        digest.update(part)
        size += len(part)
    return digest.hexdigest(), size


def _read_part(file: BinaryIO, offset: int, size: int, bytes_max: int) -> bytes:
    file.seek(offset)
    if not (part := file.read(min(bytes_max, size - offset))):
        raise OSError(
            f"the file had {size} bytes, but became shorter during the upload. Upload it again when nothing is writing to it"
        )
    return part

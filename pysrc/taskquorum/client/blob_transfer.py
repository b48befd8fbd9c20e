"""Uploads and downloads of blobs, a part at a time, on whichever server answers.

What always holds: memory does not grow with a file's size; bytes are handed out only after they were compared with their SHA-256;
a download has its file's name only when it is whole.
"""

from __future__ import annotations

import asyncio
import hashlib
import io
import os
import time
from contextlib import aclosing
from pathlib import Path
from typing import Any, BinaryIO, Final

import aiohttp

from taskquorum.client.transport import Link, backoff_s, may_repeat
from taskquorum.common.blob import Blob
from taskquorum.common.json_values import TooLargeError
from taskquorum.common.offloading import Source
from taskquorum.common.protocol import BLOB_PART_BYTES_MAX
from taskquorum.errors import ProblemError, ServerUnreachableError

RESTARTS_MAX: Final = 10
"""Of one upload, after changes of leader; and of one download, after damaged copies."""
STORED_BYTES_PER_S_MIN: Final = 2 << 20
"""A majority has `timeout_s` to copy a blob, and the time that it takes at this rate."""
WRITE_BYTES: Final = 1 << 20
_OCTETS: Final = {"Content-Type": "application/octet-stream"}


class BlobTransfer:
    """The blobs of one tenant; None is the token's. Raises as `AsyncClient` does."""

    def __init__(self, link: Link, tenant: str | None, follows_references: bool = False) -> None:
        """`follows_references`: a blob is read from the tenant that it names. Not for an agent, which works for a task's."""
        self._link, self._tenant, self._follows_references = link, tenant, follows_references

    async def upload(self, source: Source) -> Blob:
        with await asyncio.to_thread(_open, source) as file:
            sha256, size = await asyncio.to_thread(_measure, file)
            state = await self._call("POST", "/blobs", json={"sha256": sha256, "bytes": size})
            deadline, restarts = None, 0
            while state["status"] != "stored":
                if (offset := state["received"]) < size:
                    part = await asyncio.to_thread(_read_part, file, offset, size)
                    state, deadline = await self._call("PUT", f"/blobs/{sha256}/parts/{offset}", body=part, headers=_OCTETS), None
                else:
                    deadline = deadline or time.monotonic() + self._link.timeout_s + size / STORED_BYTES_PER_S_MIN
                    if time.monotonic() > deadline:
                        nodes = ", ".join(copy["node_id"] for copy in state["copies"]) or "no node"
                        raise ServerUnreachableError(f"the blob {sha256} is not stored in time: {nodes} has it; see their logs")
                    state = await self._call("POST", f"/blobs/{sha256}/finish")
                restarts += state["received"] < min(offset + 1, size)
                if restarts > RESTARTS_MAX:
                    raise ServerUnreachableError(f"the upload of the blob {sha256} began anew {restarts} times: leaders change")
        return Blob(sha256, size, state["tenant"])

    async def _call(self, method: str, path: str, **request: Any) -> Any:
        params = None if self._tenant is None else {"tenant": self._tenant}
        return (await self._link.call(method, path, params=params, safe=True, **request)).body

    async def read(self, blob: Blob, bytes_max: int | None = None) -> bytes:
        with io.BytesIO() as buffer:
            await self._fetch(blob, buffer, bytes_max)
            return buffer.getvalue()

    async def download(self, blob: Blob, path: str | os.PathLike[str]) -> None:
        target = Path(path)
        draft = target.with_name(f".{target.name[:100]}.part-{os.urandom(4).hex()}")
        try:
            with await asyncio.to_thread(lambda: draft.open("xb")) as file:
                await self._fetch(blob, file, None)
            await asyncio.to_thread(draft.replace, target)
        finally:
            draft.unlink(missing_ok=True)

    async def _fetch(self, blob: Blob, file: BinaryIO, bytes_max: int | None) -> None:
        """Begins anew at the next server when the bytes are not the blob's."""
        for _ in range(RESTARTS_MAX):
            download = _Download(file, bytes_max)
            await self._resume(blob, download)
            if download.digest.hexdigest() == blob.sha256:
                return
            self._link.next_server(self._link.server)
        raise ServerUnreachableError(f"every copy of the blob {blob.sha256} that was read is damaged")

    async def _resume(self, blob: Blob, download: _Download) -> None:
        """Until a server has sent the end; each goes on where the one before broke off."""
        link, tenant = self._link, (blob.tenant if self._follows_references else None) or self._tenant
        attempt, deadline, closings = 0, time.monotonic() + link.timeout_s, link.closings
        while True:
            server, before = link.server, download.size
            pieces = link.read_bytes(f"/blobs/{blob.sha256}", {} if tenant is None else {"tenant": tenant}, before)
            try:
                async with aclosing(pieces):
                    async for piece in pieces:
                        await download.add(piece)
                return await download.flush()
            except ProblemError as error:
                if error.status == 416:  # All bytes had come, and only the answer's end had not.
                    return await download.flush()
                if not may_repeat(error, safe=True):
                    raise
                failure: Exception = error
            except (aiohttp.ClientError, TimeoutError) as error:
                failure = error
            link.next_server(server)
            attempt += 1
            if download.size > before:
                attempt, deadline = 1, time.monotonic() + link.timeout_s
            if link.closings != closings or time.monotonic() >= deadline:
                raise ServerUnreachableError(f"no server sent the blob {blob.sha256} ({failure or 'no answer'})") from failure
            await asyncio.sleep(backoff_s(attempt))


class _Download:
    """Bytes on their way into a file, which is written on a thread."""

    def __init__(self, file: BinaryIO, bytes_max: int | None) -> None:
        self.digest, self.size = hashlib.sha256(), 0
        self._file, self._bytes_max = file, bytes_max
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


def _open(source: Source) -> BinaryIO:
    if not isinstance(source, str | os.PathLike):
        return io.BytesIO(source)
    if Path(source).exists() and not Path(source).is_file():
        raise OSError(f"{source} is no regular file: an upload reads it twice")
    return Path(source).open("rb")


def _measure(file: BinaryIO) -> tuple[str, int]:
    """SHA-256 and size."""
    digest, size = hashlib.sha256(), 0
    while part := file.read(WRITE_BYTES):
        digest.update(part)
        size += len(part)
    return digest.hexdigest(), size


def _read_part(file: BinaryIO, offset: int, size: int) -> bytes:
    file.seek(offset)
    if not (part := file.read(min(BLOB_PART_BYTES_MAX, size - offset))):
        raise OSError(f"the file had {size} bytes, and has become shorter while it was uploaded")
    return part

"""Reads blobs for downloads over HTTP and for MCP (see `features/tasks/operations.py`)."""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Iterator
from contextlib import contextmanager
from typing import Final
from urllib.parse import quote

import msgspec

from taskquorum.common.protocol import API_BASE, BLOB_PART_BYTES_MAX, DEFAULT_TENANT
from taskquorum.errors import BusyError, GoneError, InvalidError, NotFoundError, problem_error
from taskquorum_server.auth import tenancy
from taskquorum_server.auth.permissions import LOOKS
from taskquorum_server.features.blobs.schema import BlobShown
from taskquorum_server.features.blobs.service import BlobService, NodeBlobs
from taskquorum_server.features.blobs.uploads import not_available
from taskquorum_server.http import problems
from taskquorum_server.http.caller import Caller
from taskquorum_server.http.leader_proxy import leader_address, request_node

DOWNLOADS_MAX: Final = 256
TENANT_DOWNLOADS_MAX: Final = 128
"""Maximum number of concurrent downloads per tenant on one node. Each download buffers a few MiB."""
_SHA256: Final = re.compile(r"[0-9a-f]{64}")


class BlobOperations:
    """Reads parts of blobs."""

    def __init__(self, blobs: NodeBlobs) -> None:
        self._blobs = blobs

    async def read(self, caller: Caller, sha256: str, start: int, stop: int, *, tenant: str | None = None) -> tuple[bytes, int]:
        """Returns the bytes of a blob from `start` to `stop`, and the blob's size.

        The range is cut to the end of the blob and to `BLOB_PART_BYTES_MAX` bytes. `start` must not be negative.
        """
        assert start >= 0
        caller.require(LOOKS)
        tenant = tenancy.requested_tenant(caller, tenant) or DEFAULT_TENANT
        sha256 = checked_sha256(sha256)
        await caller.catch_up()
        blobs = self._blobs.service
        blob = find_blob(blobs, tenant, sha256)
        stop = min(stop, blob.bytes, start + BLOB_PART_BYTES_MAX)

        async def collect() -> bytes:
            with downloading(blobs, blob):
                return b"".join([chunk async for chunk in chunks(caller, blobs, blob, start, stop)]) if start < stop else b""

        return await caller.in_task(collect()), blob.bytes


def checked_sha256(text: str) -> str:
    """Returns a SHA-256 in lower case. Raises InvalidError if it is malformed."""
    sha256 = text.lower()
    if not _SHA256.fullmatch(sha256):
        raise InvalidError(f"sha256 must be 64 hexadecimal digits, got {sha256[:100]!r}", field="sha256")
    return sha256


def find_blob(blobs: BlobService, tenant: str, sha256: str) -> BlobShown:
    """Returns a blob's record. Raises NotFoundError if the tenant has no such blob."""
    blob = blobs.store.find(tenant, sha256)
    if blob is None:
        raise NotFoundError(
            f"the blob {sha256} was not found. Check the hash and the tenant, or upload the blob",
            code="unknown_blob",
            field="sha256",
        )
    return blob


@contextmanager
def downloading(blobs: BlobService, blob: BlobShown) -> Iterator[None]:
    """Counts a download against the limits while it runs. Raises ProblemError if the blob cannot be read now."""
    if blob.status == "lost":
        raise GoneError(f"all copies of the blob {blob.sha256} have been lost. Upload it again", code="blob_lost")
    if blob.status != "stored":
        raise NotFoundError(
            f"the upload of the blob {blob.sha256} is not finished. Finish the upload, then retry",
            code="unknown_blob",
            field="sha256",
        )
    if blobs.downloads.total() >= DOWNLOADS_MAX or blobs.downloads[blob.tenant] >= TENANT_DOWNLOADS_MAX:
        raise BusyError("this node is serving too many blob downloads. Retry in a second, or use another node", retry_after_s=1)
    blobs.downloads[blob.tenant] += 1
    try:
        yield
    except OSError as error:
        raise not_available(error) from error
    finally:
        blobs.downloads[blob.tenant] -= 1
        blobs.downloads = +blobs.downloads


def chunks(caller: Caller, blobs: BlobService, blob: BlobShown, start: int, stop: int) -> AsyncGenerator[bytes]:
    """Returns a range of a blob in chunks. Iterate over them in an asyncio task."""
    return _from_leader(caller, blob, start, stop) if blobs.store.is_observer else blobs.store.read(blob, start, stop)


async def _from_leader(caller: Caller, blob: BlobShown, start: int, stop: int) -> AsyncGenerator[bytes]:
    """Reads a blob from the leader over HTTP. Observers use this, because they store no blobs and cannot fetch them through the
    Raft port.
    """
    target = f"{API_BASE}/blobs/{blob.sha256}?tenant={quote(blob.tenant, safe='')}"
    for offset in range(start, stop, BLOB_PART_BYTES_MAX):
        if (address := leader_address(caller.node)) is None:
            raise problems.no_leader()
        part = f"Range: bytes={offset}-{min(stop, offset + BLOB_PART_BYTES_MAX) - 1}\r\n"
        status, _, body = await request_node(caller, address, "GET", target, idle=caller.peers.idle, extra=part)
        if status != 206:
            raise problem_error(status, msgspec.json.decode(body))
        yield body

"""Handlers for blobs. A blob is identified by tenant and SHA-256, so knowing a hash gives no access to another tenant's blob."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from taskquorum.common.protocol import BLOB_PART_BYTES_MAX, DEFAULT_TENANT
from taskquorum.errors import InvalidError, ProblemError
from taskquorum_server.features.blobs.operations import checked_sha256, chunks, downloading, find_blob
from taskquorum_server.features.blobs.schema import BlobBegin, BlobDeleted, BlobShown, BlobUpload
from taskquorum_server.features.blobs.service import BlobService, NodeBlobs
from taskquorum_server.features.blobs.uploads import not_available
from taskquorum_server.http import lists
from taskquorum_server.http.byte_stream import answer_later, send_bytes
from taskquorum_server.http.call import OCTETS, Call
from taskquorum_server.http.leader_proxy import forward_to_leader
from taskquorum_server.node import commands as cmd

FINISH_WAIT_S: Final = 5.0
"""How long `finish` waits. It must be shorter than the request timeouts of the SDK and of a forwarding node."""
_NO_PAGE: Final = b"Accept-Ranges: bytes\r\nContent-Disposition: attachment\r\nX-Content-Type-Options: nosniff\r\n"
_OFFSET: Final = re.compile(r"[0-9]{1,18}")
_RANGE: Final = re.compile(r"bytes=([0-9]{0,18})-([0-9]{0,18})")
_begin: Final = msgspec.json.Decoder(BlobBegin)


def begin(call: Call, blobs: NodeBlobs) -> None:
    """Starts an upload, or returns the progress of an existing upload."""
    body = call.decode(_begin)
    tenant = _tenant(call)

    async def prepare(blob: BlobShown) -> None:
        await blobs.service.uploads.prepare(blob)

    if call.node.is_leader:
        call.propose(cmd.BeginBlob(tenant, body.sha256, body.bytes), lambda _: _go_on(call, blobs, body.sha256, prepare))
    else:
        forward_to_leader(call, keep_alive=True)


def put_part(call: Call, blobs: NodeBlobs) -> None:
    """Appends a part to an upload. The response gives the offset of the next part."""
    if not _OFFSET.fullmatch(offset := call.params["offset"]):
        raise InvalidError(f"the offset must be a non-negative number of bytes, got {offset[:100]!r}", field="offset")
    _on_leader(call, blobs, lambda blob: blobs.service.uploads.add_part(blob, int(offset), call.request.body))


def finish(call: Call, blobs: NodeBlobs) -> None:
    """Verifies the upload's SHA-256, then waits a few seconds until a majority of the nodes or the bucket has stored the blob."""
    _on_leader(call, blobs, lambda blob: blobs.service.uploads.finish(blob, FINISH_WAIT_S))


def delete(call: Call) -> None:
    """Deletes a blob or an unfinished upload. Each node removes its file when it applies the command."""
    sha256 = checked_sha256(call.params["sha256"])
    call.propose(
        cmd.DeleteBlob(_tenant(call), sha256),
        lambda outcome: call.object(BlobDeleted(sha256, outcome.revision), outcome.revision),
    )


def listing(call: Call, blobs: NodeBlobs) -> None:
    """Lists a tenant's blobs, ordered by SHA-256."""
    lists.answer(call, lambda query: blobs.service.store.native.page(query), {"tenant": _tenant(call)})


def download(call: Call, blobs: NodeBlobs) -> None:
    """Returns a blob's content, or the requested range of it."""
    sha256 = checked_sha256(call.params["sha256"])
    call.read(lambda: answer_later(call, lambda: _download(call, blobs.service, find_blob(blobs.service, _tenant(call), sha256))))


def _tenant(call: Call) -> str:
    return str(call.query.get("tenant", DEFAULT_TENANT))


def _on_leader(call: Call, blobs: NodeBlobs, work: Callable[[BlobShown], Awaitable[None]]) -> None:
    sha256 = checked_sha256(call.params["sha256"])
    if call.node.is_leader:
        call.read(lambda: _go_on(call, blobs, sha256, work))
    else:
        forward_to_leader(call, keep_alive=True)


def _go_on(call: Call, blobs: NodeBlobs, sha256: str, work: Callable[[BlobShown], Awaitable[None]]) -> None:
    """Runs one stage of an upload and responds with the upload's progress."""

    async def run() -> None:
        try:
            await work(find_blob(blobs.service, _tenant(call), sha256))
        except OSError as error:
            raise not_available(error) from error
        blob = find_blob(blobs.service, _tenant(call), sha256)
        call.object(BlobUpload(**msgspec.structs.asdict(blob), received=blobs.service.uploads.received(blob)))

    answer_later(call, run)


async def _download(call: Call, blobs: BlobService, blob: BlobShown) -> None:
    with downloading(blobs, blob):
        wanted = _range(call.request.headers.get("range", ""), blob.bytes)
        start, stop = wanted or (0, blob.bytes)
        status = 200
        extra = _NO_PAGE + b'ETag: "%b"\r\n' % blob.sha256.encode()
        if wanted is not None:
            status = 206
            extra = extra + b"Content-Range: bytes %d-%d/%d\r\n" % (start, stop - 1, blob.bytes)
        content = chunks(call, blobs, blob, start, stop)
        if stop - start <= BLOB_PART_BYTES_MAX:
            call.answer(status, b"".join([chunk async for chunk in content]), OCTETS, None, extra)
        else:
            await send_bytes(call, content, extra, status)


def _range(header: str, size: int) -> tuple[int, int] | None:
    """Parses a Range header (RFC 9110 §14.2) into (start, stop). Returns None, meaning the whole blob, unless it is one valid
    range.
    """
    found = _RANGE.fullmatch(header.strip())
    if found is None or not any(found.groups()) or (all(found.groups()) and int(found[2]) < int(found[1])):
        return None
    first, last = found.groups()
    start, stop = (int(first), min(size, int(last) + 1) if last else size) if first else (max(0, size - int(last)), size)
    if start >= stop:
        whole = b"Content-Range: bytes */%d\r\n" % size
        raise ProblemError(
            f"the requested range is outside the blob, which has {size} bytes. Request a range within that size",
            status=416,
            code="range_not_satisfiable",
            field="Range",
            headers=whole,
        )
    return start, stop

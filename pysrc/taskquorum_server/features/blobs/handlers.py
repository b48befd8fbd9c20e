"""Calls on blobs. A blob is named by its tenant and its SHA-256: knowing a hash opens no other tenant's."""

from __future__ import annotations

import re
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final
from urllib.parse import quote

import msgspec

from taskquorum.common.protocol import BLOB_PART_BYTES_MAX, DEFAULT_TENANT
from taskquorum.errors import BusyError, GoneError, InvalidError, NotFoundError, ProblemError, problem_error
from taskquorum_server.features.blobs.schema import BlobBegin, BlobShown, BlobUpload
from taskquorum_server.features.blobs.uploads import not_available
from taskquorum_server.http import lists, problems
from taskquorum_server.http.byte_stream import answer_later, send_bytes
from taskquorum_server.http.call import OCTETS, Call
from taskquorum_server.http.leader_proxy import forward_to_leader, leader_address, request_node
from taskquorum_server.node import commands as cmd

FINISH_WAIT_S: Final = 5.0
"""Below the time after which a node that forwards, or the SDK, gives a request up."""
DOWNLOADS_MAX: Final = 256
TENANT_DOWNLOADS_MAX: Final = 128
"""At once on one node; each holds a few MiB."""
_NO_PAGE: Final = b"Accept-Ranges: bytes\r\nContent-Disposition: attachment\r\nX-Content-Type-Options: nosniff\r\n"
_SHA256: Final = re.compile(r"[0-9a-f]{64}")
_OFFSET: Final = re.compile(r"[0-9]{1,18}")
_RANGE: Final = re.compile(r"bytes=([0-9]{0,18})-([0-9]{0,18})")
_begin: Final = msgspec.json.Decoder(BlobBegin)


def begin(call: Call) -> None:
    """Begins an upload, or says how far it is."""
    body, tenant = call.decode(_begin), _tenant(call)

    async def check_room(blob: BlobShown) -> None:
        blobs = call.services.blobs
        if not blob.has_copy:
            await blobs.store.on_disk(blobs.store.files.check_room, blob.bytes - blobs.uploads.received(blob))

    if call.services.node.is_leader:
        call.propose(cmd.BeginBlob(tenant, body.sha256, body.bytes), lambda _: _go_on(call, body.sha256, check_room))
    else:
        forward_to_leader(call, keep_alive=True)


def put_part(call: Call) -> None:
    """Adds bytes; the answer says where the next part begins."""
    if not _OFFSET.fullmatch(offset := call.params["offset"]):
        raise InvalidError("a number of bytes", field="offset")
    _on_leader(call, lambda blob: call.services.blobs.uploads.add_part(blob, int(offset), call.request.body))


def finish(call: Call) -> None:
    """Compares the parts with the SHA-256, and waits some seconds for a majority or the bucket to have them."""
    _on_leader(call, lambda blob: call.services.blobs.uploads.finish(blob, FINISH_WAIT_S))


def listing(call: Call) -> None:
    """All of a tenant, by SHA-256."""
    lists.answer(call, lambda query: call.services.blobs.store.native.page(query), {"tenant": _tenant(call)})


def download(call: Call) -> None:
    """The bytes, or a range of them."""
    sha256 = _sha256(call)
    call.read(lambda: answer_later(call, lambda: _download(call, _find(call, sha256))))


def _tenant(call: Call) -> str:
    return str(call.query.get("tenant", DEFAULT_TENANT))


def _sha256(call: Call) -> str:
    sha256 = call.params["sha256"].lower()
    if not _SHA256.fullmatch(sha256):
        raise InvalidError("a SHA-256 has 64 hexadecimal digits", field="sha256")
    return sha256


def _find(call: Call, sha256: str) -> BlobShown:
    blob = call.services.blobs.store.find(_tenant(call), sha256)
    if blob is None:
        raise NotFoundError(f"the tenant has no blob {sha256}", code="unknown_blob", field="sha256")
    return blob


def _on_leader(call: Call, work: Callable[[BlobShown], Awaitable[None]]) -> None:
    sha256 = _sha256(call)
    if call.services.node.is_leader:
        call.read(lambda: _go_on(call, sha256, work))
    else:
        forward_to_leader(call, keep_alive=True)


def _go_on(call: Call, sha256: str, work: Callable[[BlobShown], Awaitable[None]]) -> None:
    """Does a step of an upload, and answers with how far that is."""

    async def run() -> None:
        try:
            await work(_find(call, sha256))
        except OSError as error:
            raise not_available(error) from error
        blob = _find(call, sha256)
        call.object(BlobUpload(**msgspec.structs.asdict(blob), received=call.services.blobs.uploads.received(blob)))

    answer_later(call, run)


async def _download(call: Call, blob: BlobShown) -> None:
    blobs = call.services.blobs
    if blob.status == "lost":
        raise GoneError(f"no node has the blob {blob.sha256} any more: upload it again", code="blob_lost")
    if blob.status != "stored":
        raise NotFoundError(f"the upload of the blob {blob.sha256} is not finished", code="unknown_blob", field="sha256")
    if blobs.downloads.total() >= DOWNLOADS_MAX or blobs.downloads[blob.tenant] >= TENANT_DOWNLOADS_MAX:
        raise BusyError("too many blobs are being read from this node", retry_after_s=1)
    wanted = _range(call.request.headers.get("range", ""), blob.bytes)
    start, stop = wanted or (0, blob.bytes)
    status, extra = 200, _NO_PAGE + b'ETag: "%b"\r\n' % blob.sha256.encode()
    if wanted is not None:
        status, extra = 206, extra + b"Content-Range: bytes %d-%d/%d\r\n" % (start, stop - 1, blob.bytes)
    chunks = _from_leader(call, blob, start, stop) if blobs.store.is_observer else blobs.store.read(blob, start, stop)
    blobs.downloads[blob.tenant] += 1
    try:
        if stop - start <= BLOB_PART_BYTES_MAX:
            call.answer(status, b"".join([chunk async for chunk in chunks]), OCTETS, None, extra)
        else:
            await send_bytes(call, chunks, extra, status)
    except OSError as error:
        raise not_available(error) from error
    finally:
        blobs.downloads[blob.tenant] -= 1
        blobs.downloads = +blobs.downloads


def _range(header: str, size: int) -> tuple[int, int] | None:
    """Start and stop of one range (RFC 9110 §14.2); None for all, also for a header that is none such."""
    found = _RANGE.fullmatch(header.strip())
    if found is None or not any(found.groups()) or (all(found.groups()) and int(found[2]) < int(found[1])):
        return None
    first, last = found.groups()
    start, stop = (int(first), min(size, int(last) + 1) if last else size) if first else (max(0, size - int(last)), size)
    if start >= stop:
        whole = b"Content-Range: bytes */%d\r\n" % size
        raise ProblemError(f"the blob has {size} bytes", status=416, code="range_not_satisfiable", field="Range", headers=whole)
    return start, stop


async def _from_leader(call: Call, blob: BlobShown, start: int, stop: int) -> AsyncGenerator[bytes, None]:
    """An observer has no files, and no stream to the nodes that do."""
    target = f"{call.request.path}?tenant={quote(blob.tenant, safe='')}"
    for offset in range(start, stop, BLOB_PART_BYTES_MAX):
        if (address := leader_address(call.services)) is None:
            raise problems.no_leader()
        part = f"Range: bytes={offset}-{min(stop, offset + BLOB_PART_BYTES_MAX) - 1}\r\n"
        status, _, body = await request_node(call, address, "GET", target, idle=call.services.leader_connections, extra=part)
        if status != 206:
            raise problem_error(status, msgspec.json.decode(body))
        yield body

"""A backup as one stream of bytes: the state, read on a worker thread, then its blobs from wherever they are kept."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator
from typing import Any

import msgspec

from taskquorum.errors import UnavailableError
from taskquorum_server._native import NativeError
from taskquorum_server.features.blobs.schema import BlobCopy, BlobShown
from taskquorum_server.features.blobs.store import BlobStore
from taskquorum_server.http.byte_stream import answer_later, send_bytes
from taskquorum_server.http.call import Call
from taskquorum_server.node.protocol import NativeBackup


def backup(call: Call) -> None:
    """The state of this node at one revision, at least as new as every write acknowledged before."""
    call.read(lambda: call.audit(lambda: answer_later(call, lambda: _send(call))))


async def _send(call: Call) -> None:
    """The copy on the disk goes when the stream ends, however it ends."""
    blobs = call.services.started_blobs
    with contextlib.nullcontext() if blobs is None else blobs.replicator.keeping_files():
        try:
            native = await asyncio.to_thread(call.services.state.backup)
        except (NativeError, RuntimeError) as error:
            raise _no_backup(str(error)) from error
        try:
            manifest = msgspec.json.decode(native.manifest())
            listed = manifest.get("blobs", ())
            if listed and call.services.blobs.store.is_observer:
                raise _no_backup("an observer has no files of blobs: back up a voter")
            extra = b"Taskquorum-Revision: %d\r\nTaskquorum-Backup-Bytes: %d\r\n" % (manifest["revision"], manifest["bytes"])
            await send_bytes(call, _chunks(call, native, listed), extra)
        finally:
            await asyncio.to_thread(native.close)


async def _chunks(call: Call, native: NativeBackup, blobs: list[dict[str, Any]]) -> AsyncGenerator[bytes, None]:
    try:
        while chunk := await asyncio.to_thread(native.read):
            yield chunk
        for listed in blobs:
            store = call.services.blobs.store
            async for chunk in store.read(_as_known(store, listed), 0, listed["bytes"]):
                native.add_blob_bytes(chunk)
                yield chunk
        while chunk := await asyncio.to_thread(native.read):
            yield chunk
    except NativeError as error:
        raise _no_backup(str(error)) from error


def _as_known(store: BlobStore, listed: dict[str, Any]) -> BlobShown:
    """With the copies that it has now; one that was deleted since the backup began still has its file here."""
    here = [BlobCopy(store.node.node_id, f"{store.raft_id:x}")]
    deleted = BlobShown(**listed, status="stored", references=0, in_bucket=store.bucket is not None, copies=here)
    return store.find(deleted.tenant, deleted.sha256) or deleted


def _no_backup(reason: str) -> UnavailableError:
    return UnavailableError(reason, code="no_backup", retry_after_s=5)

"""Streams a backup: first the state, which is read on a worker thread, and then the content of its blobs."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator
from typing import Any

import msgspec

from taskquorum.errors import ProblemError, UnavailableError
from taskquorum_server._native import Backup, NativeError
from taskquorum_server.features.blobs.schema import BlobCopy, BlobShown
from taskquorum_server.features.blobs.service import NodeBlobs
from taskquorum_server.features.blobs.store import BlobStore
from taskquorum_server.http.byte_stream import answer_later, send_bytes
from taskquorum_server.http.call import Call
from taskquorum_server.node.node import guarded

LOG = logging.getLogger("taskquorum.api")


def backup(call: Call, blobs: NodeBlobs) -> None:
    """Streams this node's state at one revision, which includes every write acknowledged before the request.

    With `rescue`, a node that cannot reach a leader streams the state that it has.
    """

    def send() -> None:
        answer_later(call, lambda: _send(call, blobs))

    def send_without_leader(problem: ProblemError) -> None:
        if not call.query.get("rescue"):
            call.fail(problem)
            return
        caller = call.principal.id or "a caller without a token"
        LOG.warning("%s is rescuing this node's data. The audit log has no record of it: %s", caller, problem)
        guarded(send, call.fail)

    call.node.await_read_index(lambda: call.audit(send), send_without_leader)


async def _send(call: Call, blobs: NodeBlobs) -> None:
    """Streams the backup. The temporary copy on disk is deleted when the stream ends, even after an error."""
    with contextlib.nullcontext() if blobs.started is None else blobs.started.replicator.keeping_files():
        try:
            native = await asyncio.to_thread(call.state.backup)
        except (NativeError, RuntimeError) as error:
            raise _no_backup(str(error)) from error
        try:
            manifest = msgspec.json.decode(native.manifest())
            if call.query.get("rescue"):
                native.leave_out(await _unreadable(blobs, manifest.get("blobs", ())))
                manifest = msgspec.json.decode(native.manifest())
            listed = manifest.get("blobs", ())
            if listed and blobs.service.store.is_observer:
                raise _no_backup(
                    "an observer cannot create this backup because it stores no blob files. Request the backup from a voter"
                )
            extra = b"Taskquorum-Revision: %d\r\nTaskquorum-Backup-Bytes: %d\r\n" % (manifest["revision"], manifest["bytes"])
            await send_bytes(call, _chunks(blobs, native, listed), extra)
        finally:
            await asyncio.to_thread(native.close)


async def _unreadable(blobs: NodeBlobs, manifest: list[dict[str, Any]]) -> set[int]:
    """Reads every blob, and returns the positions of those that have no intact copy within this node's reach."""
    positions = set()
    for position, listed in enumerate(manifest):
        store = blobs.service.store
        try:
            async for _ in store.read(_as_known(store, listed), 0, listed["bytes"]):
                pass
        except OSError as error:
            LOG.warning("the rescued backup leaves out a blob: %s", error)
            positions.add(position)
    return positions


async def _chunks(blobs: NodeBlobs, native: Backup, manifest: list[dict[str, Any]]) -> AsyncGenerator[bytes]:
    try:
        while chunk := await asyncio.to_thread(native.read):
            yield chunk
        for listed in manifest:
            store = blobs.service.store
            async for chunk in store.read(_as_known(store, listed), 0, listed["bytes"]):
                native.add_blob_bytes(chunk)
                yield chunk
        while chunk := await asyncio.to_thread(native.read):
            yield chunk
    except NativeError as error:
        raise _no_backup(str(error)) from error


def _as_known(store: BlobStore, listed: dict[str, Any]) -> BlobShown:
    """Returns the current record of a blob that the backup lists, so that its content can be read.

    If the blob was deleted after the backup started, its file is still kept on this node, and the result points to that file.
    """
    here = [BlobCopy(store.node.node_id, f"{store.raft_id:x}")]
    deleted = BlobShown(**listed, status="stored", references=0, in_bucket=store.bucket is not None, copies=here)
    return store.find(deleted.tenant, deleted.sha256) or deleted


def _no_backup(reason: str) -> UnavailableError:
    return UnavailableError(reason, code="no_backup", retry_after_s=5)

"""Downloads a backup from a running cluster, verifies it, and restores it into a new data directory.

A backup gets its final file name only after it is complete, verified and synced to disk. The temporary file of a failed attempt
is deleted.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import aiohttp
import msgspec
import orjson

from taskquorum.client.transport import (
    CONNECT_S,
    Link,
    may_repeat,
    parse_problem,
)
from taskquorum.common.fsync import fsync
from taskquorum.common.private_files import open_private
from taskquorum.errors import ProblemError, ServerUnreachableError, TaskquorumError
from taskquorum_server import _native
from taskquorum_server.process.fsync import fsync_path
from taskquorum_server.process.private_data import creating_privately, tighten
from taskquorum_server.settings import cluster_demands

PIECE_BYTES: Final = 1 << 20
SILENCE_S: Final = 600.0
"""Read timeout. The node copies and checksums its state before it sends the first byte, which can take minutes."""
BREAKS_MAX: Final = 3
REPAIR_S: Final = 1.0
"""The pause after the first interrupted transfer. Later pauses are multiples of it."""
BUFFERED_BYTES_MAX: Final = 64 << 20
"""The most data that can have been sent but not received when a connection breaks."""
_HEAD_BYTES: Final = 20
_END: Final = b"TQBKEND1"


class BackupFailedError(TaskquorumError):
    """Raised when a backup could not be made, or when a backup file is invalid."""


class _BrokenOffError(Exception):
    """Raised when a node has started to send a backup but the transfer was interrupted."""


async def save_backup(servers: str | list[str] | tuple[str, ...], path: Path, *, rescue: bool = False) -> Mapping[str, Any]:
    """Writes a backup of the cluster to the new file `path`, and returns its manifest. Raises TaskquorumError or OSError.

    With `rescue`, the node needs no leader, and the backup may lack the newest writes and some blobs.
    """
    if path.exists():
        raise BackupFailedError(f"{path} exists, and a backup is never overwritten. Choose another file name")
    draft = path.with_name(f".{path.name}.part-{os.getpid()}")
    link = Link(servers)
    if rescue and len(link.servers) > 1:
        raise BackupFailedError("a rescue saves what one node has, and the nodes may differ. Name one of them with --server")
    try:
        await _fetch(link, draft, rescue)
        manifest: Mapping[str, Any] = orjson.loads(_verify(draft, path))
        os.rename(draft, path)
        fsync_path(path.parent)
        return manifest
    finally:
        draft.unlink(missing_ok=True)
        await link.close()


async def _fetch(link: Link, draft: Path, rescue: bool) -> None:
    """Downloads a backup, trying each server in turn.

    An interrupted transfer is retried. A node that found a damaged blob fetches another copy or marks the blob as lost, so its
    next backup can complete.
    """
    failed: BaseException | None = None
    refusals = breaks = 0
    while refusals < len(link.servers):
        server = link.server
        try:
            await _stream(link, server, draft, rescue)
            return
        except _BrokenOffError as error:
            breaks += 1
            if breaks == BREAKS_MAX:
                reason = await _unreadable_blob(link, draft) or "check the node's log for the cause, and try again"
                raise BackupFailedError(f"the backup from {server} was interrupted, and no file was written: {reason}") from error
            await asyncio.sleep(REPAIR_S * breaks)
        except ProblemError as error:
            if not may_repeat(error, safe=True):
                raise
            failed = error
            refusals = refusals + 1
        except (aiohttp.ClientError, TimeoutError) as error:
            failed = error
            refusals = refusals + 1
        link.next_server(server)
    advice = "Check the address and that the cluster is running"
    if isinstance(failed, ProblemError) and failed.code == "no_leader" and not rescue:
        advice += ". If a majority of its nodes is lost for good, use --rescue"
    raise ServerUnreachableError(f"could not get a backup from {', '.join(link.servers)} ({failed}). {advice}") from failed


async def _stream(link: Link, server: str, draft: Path, rescue: bool) -> None:
    # For a rescue, the node reads all blobs before it sends the first byte, which can take hours.
    timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=None if rescue else SILENCE_S)
    params = {"rescue": "true"} if rescue else None
    async with link.request(server, "GET", "/cluster/backup", params, {}, timeout=timeout, allow_redirects=True) as response:
        if response.status != 200:
            raise parse_problem(response.status, await response.read(), response.headers.get("Retry-After"))
        with open_private(draft) as file:
            tail = b""
            try:
                async for piece in response.content.iter_chunked(PIECE_BYTES):
                    file.write(piece)
                    tail = (tail + piece[-len(_END) :])[-len(_END) :]
            except (aiohttp.ClientError, TimeoutError) as error:
                raise _BrokenOffError from error
            # Check for the backup's end marker. Behind a proxy that speaks HTTP/1.0 to the node, an interrupted transfer looks
            # like a complete response.
            if tail != _END and "Taskquorum-Backup-Bytes" in response.headers:
                raise _BrokenOffError
            file.flush()
            fsync(file.fileno())


async def _unreadable_blob(link: Link, draft: Path) -> str | None:
    """Reads the blobs that were in transit when a backup was interrupted, and describes the first one that is unreadable."""
    for blob in await asyncio.to_thread(_blobs_at_end_of, draft):
        digest = hashlib.sha256()
        reason = "its content is damaged"
        try:
            async for piece in link.read_bytes(f"/blobs/{blob['sha256']}", {"tenant": blob["tenant"]}, 0):
                digest.update(piece)
        except ProblemError as error:
            reason = error.detail
        except aiohttp.ClientPayloadError:
            reason = "see the node's log for the cause"
        except aiohttp.ClientError, TimeoutError:
            return None
        if digest.hexdigest() != blob["sha256"]:
            return (
                f"the blob {blob['sha256']} of the tenant {blob['tenant']!r} cannot be read ({reason}). Upload its content "
                "again, then retry the backup"
            )
    return None


def _blobs_at_end_of(draft: Path) -> list[Mapping[str, Any]]:
    """Returns the blobs that were in transit when a backup was interrupted. docs/operations/backup.md describes the format."""
    with draft.open("rb") as file:
        manifest_bytes = int.from_bytes(file.read(_HEAD_BYTES)[12:16], "little")
        try:
            manifest = orjson.loads(file.read(manifest_bytes))
        except orjson.JSONDecodeError:
            return []
    received = draft.stat().st_size
    start = _HEAD_BYTES + manifest_bytes + sum(part["bytes"] for part in manifest["files"])
    found = []
    for blob in manifest.get("blobs", ()):
        if start + blob["bytes"] > received and start <= received + BUFFERED_BYTES_MAX:
            found.append(blob)
        start += blob["bytes"]
    return found


def _verify(file: Path, name: Path) -> bytes:
    try:
        return _native.verify_backup(str(file))
    except _native.NativeError as error:
        raise BackupFailedError(str(error).replace(str(file), str(name))) from error


def verify_backup(path: Path) -> Mapping[str, Any]:
    """Verifies a whole backup file and returns its manifest. Raises BackupFailedError if it is invalid."""
    manifest: Mapping[str, Any] = orjson.loads(_verify(path, path))
    return manifest


def restore_backup(path: Path, data_dir: Path, node_id: str, cluster: Sequence[str] = ()) -> Mapping[str, Any]:
    """Restores a backup into the data directory of a new node, and returns the backup's manifest.

    If `cluster` lists the names of the new cluster's nodes, the node will start only with that list. On failure,
    BackupFailedError is raised and no files are left behind.
    """
    try:
        with creating_privately():
            text = _native.restore_backup(str(path), str(data_dir), node_id, list(cluster))
    except _native.NativeError as error:
        raise BackupFailedError(str(error)) from error
    manifest: Mapping[str, Any] = orjson.loads(text)
    if "access" in manifest:
        cluster_demands.remember(data_dir, msgspec.convert(manifest["access"], cluster_demands.Demands))
    tighten(data_dir)
    return manifest

"""Keeps a node's blob files in line with the replicated state: fetches missing files, reports present ones and removes deleted
ones.

Invariants:
* Every voter and learner eventually has every blob that is not in a bucket.
* A file is deleted only if this node has applied the revision in the file's name and the state has no such blob (see
  `machine::blobs::copies`).
* The pending work is derived only from the state and the folder, so one comparison of the two is enough after a restart or a
  snapshot.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from taskquorum.errors import NotFoundError, ProblemError
from taskquorum_server._native import PAGE_ITEMS_MAX, NativeError
from taskquorum_server.features.blobs.bucket import Bucket
from taskquorum_server.features.blobs.bucket_deletions import BucketDeletions
from taskquorum_server.features.blobs.files import DamagedFileError, IncomingFile, create_revision
from taskquorum_server.features.blobs.home import Home
from taskquorum_server.features.blobs.schema import BlobShown, BlobVerification, file_name
from taskquorum_server.features.blobs.store import BlobStore

LOG = logging.getLogger("taskquorum.blobs")

UPLOADS_AT_ONCE: Final = 32
"""Maximum number of concurrent fetches of blobs that an upload is waiting for."""
BACKLOG_AT_ONCE: Final = 4
RETRY_S: Final = 1.0
SCAN_RETRY_S: Final = 60.0
BUCKET_SCAN_S: Final = 3600.0
"""How often the leader checks that every blob is still in the bucket. Other programs can delete objects from it at any time."""
VERIFY_BYTES_PER_S: Final = 64 << 20
_FAILURES: Final = (OSError, ProblemError, NativeError)
_decode_page: Final = msgspec.json.Decoder(list[BlobShown]).decode

Key = tuple[str, str]
"""Identifies a blob by tenant and SHA-256."""


@dataclass(slots=True)
class _Lane:
    """A first-in, first-out queue of blobs, served by a limited number of workers."""

    workers_max: int
    workers: int = 0
    waiting: asyncio.Queue[Key] = field(default_factory=asyncio.Queue)
    keys: set[Key] = field(default_factory=set)


class Replicator:
    """Replicates blob files to this node. Use it only from the event loop."""

    def __init__(self, store: BlobStore, home: Home) -> None:
        self.missing: set[Key] = set()
        """Stored blobs whose files this node lacks."""
        self.verification = BlobVerification()
        self._store = store
        self._deletions = None if store.bucket is None else BucketDeletions(store, store.bucket, home, self.scan)
        self._uploads = _Lane(UPLOADS_AT_ONCE)
        self._backlog = _Lane(BACKLOG_AT_ONCE)
        self._active: dict[Key, bool] = {}
        """The blobs that workers are processing, each with a flag that is set if the blob changed in the meantime."""
        self._doubted: set[Key] = set()
        self._failed: set[Key] = set()
        self._backups = 0
        self._deleted: set[str] = set()
        self._scanning = asyncio.Lock()
        self._verifying = asyncio.Lock()
        self._scan_waits = self._verify_waits = self._is_closed = False
        self._scans_again_at = 0.0
        self._tasks: set[asyncio.Task[None]] = set()

    def close(self) -> None:
        self._is_closed = True
        for task in self._tasks:
            task.cancel()

    def on_blob(self, tenant: str, sha256: str, revision: int) -> None:
        """Handles a change to a blob: its list of copies changed, or it was deleted."""
        blob = self._store.find(tenant, sha256)
        if blob is not None and blob.create_revision == revision:
            self._enqueue(blob)
        else:
            self.missing.discard((tenant, sha256))
            self._failed.discard((tenant, sha256))
            self._doubted.discard((tenant, sha256))
            self._spawn(self._delete(file_name(sha256, revision)))

    def scan(self, verify: bool = False) -> None:
        """Compares all blobs in the state with the folder and, on the leader, with the bucket.

        `verify` also hashes every file. If a pass is already running, one more follows it, because a file may have changed
        since it was checked.
        """
        if not self._scan_waits:
            self._scan_waits = True
            self._spawn(self._scan())
        if verify and not self._verify_waits:
            self._verify_waits = True
            self.verification = BlobVerification(running=True)
            self._spawn(self._verify_all())

    def watch_bucket(self) -> None:
        """Checks the bucket's settings now, and its objects at intervals."""
        if self._store.bucket is not None:
            self._spawn(self._watch_bucket(self._store.bucket))

    async def _watch_bucket(self, bucket: Bucket) -> None:
        try:
            await self._store.in_background(bucket.check)
        except Exception as error:  # noqa: BLE001 — the periodic scans must still start.
            LOG.error(
                "cannot use the bucket in --blob-bucket, so blob requests may fail. Check its name, the endpoint and the "
                "credentials: %s",
                error,
            )
        while not self._is_closed:
            await asyncio.sleep(BUCKET_SCAN_S)
            if self._store.node.is_leader:
                self.scan()

    def doubt(self, blob: BlobShown) -> None:
        """Schedules a check of a blob's file or bucket object. A damaged file is replaced, and a damaged object marks the blob as
        lost.
        """
        if self._store.is_holder(blob) or blob.in_bucket:
            self._doubted.add((blob.tenant, blob.sha256))
            self._enqueue(blob)

    @contextlib.contextmanager
    def keeping_files(self) -> Iterator[None]:
        """Postpones file deletions while the context is active, because a running backup may still need the files."""
        self._backups += 1
        try:
            yield
        finally:
            self._backups -= 1
            while self._deleted and not self._backups:
                self._spawn(self._delete(self._deleted.pop()))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        if self._is_closed:
            work.close()
            return
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # ---- one blob -------------------------------------------------------------------------------

    def _enqueue(self, blob: BlobShown) -> None:
        key = (blob.tenant, blob.sha256)
        lane = self._uploads if blob.status == "copying" else self._backlog
        if blob.status in ("stored", "lost") and not (blob.in_bucket or self._store.is_holder(blob)):
            self.missing.add(key)
        else:
            self.missing.discard(key)
        if key not in lane.keys:
            lane.keys.add(key)
            lane.waiting.put_nowait(key)
        if lane.workers < lane.workers_max:
            lane.workers += 1
            self._spawn(self._work(lane))

    async def _work(self, lane: _Lane) -> None:
        try:
            while not lane.waiting.empty():
                lane.keys.discard(key := lane.waiting.get_nowait())
                if key in self._active:
                    self._active[key] = True
                    continue
                self._active[key] = False
                try:
                    is_done = await self._try(key)
                finally:
                    has_changed = self._active.pop(key)
                if (has_changed or not is_done) and (blob := self._store.find(*key)) is not None:
                    self._enqueue(blob)
        finally:
            lane.workers -= 1

    async def _try(self, key: Key) -> bool:
        """Brings this node's copy of one blob in line with the replicated state.

        After a failure, pauses and returns False so that the caller retries.
        """
        try:
            await self._reconcile(key)
        except Exception as error:  # noqa: BLE001 — this blob and those behind it must still be copied.
            LOG.log(logging.DEBUG if key in self._failed else logging.WARNING, "blob %s: %s; retrying", key[1], error)
            self._failed.add(key)
            await asyncio.sleep(RETRY_S)
            return False
        self._failed.discard(key)
        return True

    async def _reconcile(self, key: Key) -> None:
        store = self._store
        blob = None if store.node.native.is_fenced else store.find(*key)
        if blob is None:
            return
        if store.bucket is not None and not blob.copies:
            await self._reconcile_object(store.bucket, blob)
        if blob.in_bucket:
            return
        if key in self._doubted:
            self._doubted.discard(key)
            await self._verify(blob)
        has_file = await store.on_disk(store.files.has, blob.file_name)
        is_holder = store.is_holder(blob)
        try:
            if has_file and not is_holder:
                await store.report(blob, "on_node")
            elif is_holder and not has_file:
                # Once the missing copy is recorded, the blob is queued again and its file is fetched.
                await store.report(blob, "missing")
            elif not has_file and blob.copies:
                await self._fetch(blob)
                await store.report(blob, "on_node")
        except NotFoundError:
            await self._delete(blob.file_name)

    async def _reconcile_object(self, bucket: Bucket, blob: BlobShown) -> None:
        """Checks a blob's object in the bucket, and updates the replicated state if it disagrees.

        An object that a read found suspicious is recorded as lost if it is missing or damaged. On the leader, a blob that is
        marked as lost is recorded as stored again if its object is intact. That happens if the object was restored, or if the
        loss was reported late or by a node with a wrong bucket prefix.
        """
        store = self._store
        key = (blob.tenant, blob.sha256)
        if key in self._doubted if blob.in_bucket else blob.status == "lost" and store.node.is_leader:
            is_sound = await store.in_background(bucket.has, blob.file_name, blob.bytes, blob.sha256)
            if is_sound != blob.in_bucket:
                if not is_sound:
                    LOG.error("the blob %s is missing from the bucket or damaged. Upload it again", blob.sha256)
                with contextlib.suppress(NotFoundError):
                    await store.report(blob, "in_bucket" if is_sound else "not_in_bucket")
            self._doubted.discard(key)

    async def _fetch(self, blob: BlobShown) -> None:
        store = self._store
        incoming = IncomingFile(self._store.files)
        await store.on_disk(store.files.check_room, blob.bytes)
        try:
            await store.on_disk(incoming.append, b"")
            async for chunk in store.read(blob, 0, blob.bytes):
                await store.on_disk(incoming.append, chunk)
            await store.on_disk(store.files.keep, incoming, blob.file_name)
        except _FAILURES:
            await store.on_disk(incoming.discard)
            raise

    async def _verify(self, blob: BlobShown) -> bool:
        """Returns whether this node has an intact file for the blob. A damaged file is moved aside."""
        store = self._store
        digest = hashlib.sha256()
        chunks = store.files.read(blob.file_name, 0, blob.bytes)

        def hash_next() -> int:
            digest.update(chunk := next(chunks, b""))
            return len(chunk)

        try:
            while length := await store.on_disk(hash_next):
                await asyncio.sleep(length / VERIFY_BYTES_PER_S)
        except FileNotFoundError:
            return False
        except DamagedFileError:
            pass
        if digest.hexdigest() == blob.sha256:
            return True
        aside = await store.on_disk(store.files.set_aside, blob.file_name)
        LOG.error(
            "the file of the blob %s is damaged and was moved to %s. A new copy will be fetched from another node; check "
            "this node's disk",
            blob.sha256,
            aside,
        )
        return False

    async def _delete(self, name: str) -> None:
        store = self._store
        if self._backups:
            self._deleted.add(name)
            return
        try:
            await store.on_disk(store.files.delete, name)
        except OSError as error:
            self._scan_later(error)
        if self._deletions is not None and store.node.is_leader:
            self._spawn(self._delete_object(self._deletions, name))

    async def _delete_object(self, deletions: BucketDeletions, name: str) -> None:
        try:
            await deletions.delete(name)
        except (OSError, NativeError) as error:
            self._scan_later(error)

    # ---- all blobs ------------------------------------------------------------------------------

    async def _blobs(self, seen: Callable[[int], None] = lambda revision: None) -> AsyncIterator[BlobShown]:
        """Yields every blob in the state, and calls `seen` with the revision of each page."""
        cursor = None
        while True:
            revision, items, cursor, _ = self._store.native.page(msgspec.json.encode({"limit": PAGE_ITEMS_MAX, "cursor": cursor}))
            seen(revision)
            for blob in _decode_page(items):
                yield blob
            if cursor is None:
                return
            await asyncio.sleep(0)

    async def _scan(self) -> None:
        store = self._store
        async with self._scanning:
            self._scan_waits = False
            try:
                files = await store.on_disk(store.files.names)
                for name in await self._garbage(files, self._compare):
                    await self._delete(name)
                if store.bucket is not None and store.node.is_leader:
                    for name in await self._garbage(await store.in_background(store.bucket.names), self._compare_object):
                        await self._delete(name)
            except Exception as error:  # noqa: BLE001 — the error is logged, and the scan is repeated.
                self._scan_later(error)

    async def _garbage(self, names: set[str], visit: Callable[[BlobShown, bool], None]) -> list[str]:
        """Returns the entries of `names` whose blobs were deleted. Calls `visit` with each blob and whether its name is in
        `names`.
        """
        revisions: list[int] = []
        async for blob in self._blobs(revisions.append):
            visit(blob, blob.file_name in names)
            names.discard(blob.file_name)
        if self._store.node.native.is_fenced:
            return []
        applied = min(revisions)
        return [name for name in names if (revision := create_revision(name)) is not None and revision <= applied]

    def _compare(self, blob: BlobShown, has_file: bool) -> None:
        if not blob.in_bucket and not (has_file and self._store.is_holder(blob)):
            self._enqueue(blob)

    def _compare_object(self, blob: BlobShown, is_listed: bool) -> None:
        # The blob may have been stored after the bucket was listed, so check the object again before recording it as missing.
        if blob.in_bucket and not is_listed:
            self.doubt(blob)

    def _scan_later(self, error: Exception) -> None:
        loop = asyncio.get_running_loop()
        if loop.time() >= self._scans_again_at:
            self._scans_again_at = loop.time() + SCAN_RETRY_S
            LOG.warning("could not clean up the files of deleted blobs: %s; retrying in %.0f s", error, SCAN_RETRY_S)
            loop.call_at(self._scans_again_at + RETRY_S, self.scan)

    async def _verify_all(self) -> None:
        async with self._verifying:
            self._verify_waits = False
            found = BlobVerification()
            try:
                await self._verify_into(found)
            except _FAILURES as error:
                found.error = str(error)
                LOG.error("verification of the blob files stopped early. Fix the cause and run it again: %s", error)
            if not self._verify_waits:
                self.verification = found

    async def _verify_into(self, found: BlobVerification) -> None:
        store = self._store
        listed: set[str] | None = None
        async for blob in self._blobs():
            if store.is_holder(blob):
                if not await self._verify(blob):
                    self._enqueue(blob)
                    found.damaged += self._still_exists(blob)
            elif blob.in_bucket or blob.status == "lost":
                if store.bucket is not None and listed is None:
                    listed = await store.in_background(store.bucket.names)
                if not await self._is_in_bucket(blob, blob.file_name in (listed or ())):
                    found.lost += self._still_exists(blob)

    async def _is_in_bucket(self, blob: BlobShown, is_listed: bool) -> bool:
        """Reads the object only if the listing and the state do not both have it, because a bucket charges for reads."""
        if blob.in_bucket and is_listed:
            return True
        bucket = self._store.bucket
        return bucket is not None and await self._store.in_background(bucket.has, blob.file_name, blob.bytes, blob.sha256)

    def _still_exists(self, blob: BlobShown) -> bool:
        current = self._store.find(blob.tenant, blob.sha256)
        return current is not None and current.create_revision == blob.create_revision

"""Uploads on the leader: parts in order, then the comparison with the SHA-256, then the first copy.

The other nodes forward, so parts may come through any of them. What was received lives in this process alone: after a change of
leader the answer says 0, and the client sends it again.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import dataclass, field
from typing import Final

from taskquorum.errors import InvalidError, NotFoundError, ProblemError, UnavailableError
from taskquorum_server.features.blobs.files import IncomingFile
from taskquorum_server.features.blobs.schema import BlobShown, file_name
from taskquorum_server.features.blobs.store import BlobStore

LOG = logging.getLogger("taskquorum.blobs")

IDLE_S: Final = 600.0
"""The parts of an upload that has not gone on for so long are deleted."""


@dataclass(slots=True)
class _Upload:
    file: IncomingFile
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    expiry: asyncio.TimerHandle | None = None
    storing: asyncio.Task[ProblemError | None] | None = None
    """It outlasts the request that began it."""


class Uploads:
    """Belongs to the event loop. There is one at most for each blob of the state, which bounds them."""

    def __init__(self, store: BlobStore) -> None:
        self._store = store
        self._uploads: dict[str, _Upload] = {}
        self._changes: dict[str, set[asyncio.Event]] = {}
        self._discarding: set[asyncio.Task[None]] = set()

    def received(self, blob: BlobShown) -> int:
        """Where the next part begins."""
        if blob.has_copy:
            return blob.bytes
        upload = self._uploads.get(blob.file_name)
        return 0 if upload is None else upload.file.received

    def on_blob(self, tenant: str, sha256: str, revision: int) -> None:
        """It has other copies than before, or was deleted."""
        for changed in self._changes.get(file_name(sha256, revision), ()):
            changed.set()

    async def add_part(self, blob: BlobShown, offset: int, data: bytes) -> None:
        """Takes what continues the file; a part that leaves a gap changes nothing. Raises ProblemError or OSError."""
        if offset + len(data) > blob.bytes:
            raise InvalidError(f"the part ends at byte {offset + len(data)}, and the blob has {blob.bytes}", field="offset")
        if blob.has_copy or offset > self.received(blob):
            return
        upload = self._open(blob.file_name)
        async with upload.lock:
            if upload.storing is None and offset <= upload.file.received < offset + len(data):
                try:
                    await self._store.on_disk(upload.file.append, data[upload.file.received - offset :])
                except OSError:
                    self._discard(blob.file_name, upload)
                    raise

    async def finish(self, blob: BlobShown, wait_s: float) -> None:
        """Stores a blob whose parts are all there, and waits so long at most until it is. Raises ProblemError."""
        if blob.status == "stored" or self.received(blob) < blob.bytes:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                if not blob.has_copy:
                    upload = self._open(blob.file_name)
                    upload.storing = upload.storing or asyncio.create_task(self._store_first_copy(blob, upload))
                    if (problem := await asyncio.shield(upload.storing)) is not None:
                        upload.storing = None
                        raise problem
                elif self._store.is_holder(blob):
                    await self._store.report(blob, "on_node")  # Since the last report, the voters may have become fewer.
                await self._until_stored(blob)

    async def _store_first_copy(self, blob: BlobShown, upload: _Upload) -> ProblemError | None:
        store, file = self._store, upload.file
        try:
            async with upload.lock:
                if file.sha256 != blob.sha256:
                    raise InvalidError(f"the parts have the SHA-256 {file.sha256}: they were dropped", code="blob_mismatch")
                await store.on_disk(file.append, b"")
                if store.bucket is None:
                    await store.on_disk(store.files.keep, file, blob.file_name)
                else:
                    await store.in_bucket(store.bucket.put, file.path, blob.file_name)
                await store.report(blob, "on_node" if store.bucket is None else "in_bucket")
        except NotFoundError as problem:
            store.node.on_blob(blob.tenant, blob.sha256, blob.create_revision)  # It was deleted before its file was there.
            self._discard(blob.file_name, upload)
            return problem
        except (OSError, ProblemError) as error:
            if store.bucket is None or isinstance(error, InvalidError):
                self._discard(blob.file_name, upload)
            return error if isinstance(error, ProblemError) else not_available(error)
        self._discard(blob.file_name, upload)
        return None

    async def _until_stored(self, blob: BlobShown) -> None:
        changed, waiting = asyncio.Event(), self._changes.setdefault(blob.file_name, set())
        waiting.add(changed)
        try:
            while (now := self._store.find(blob.tenant, blob.sha256)) is not None and now.status == "copying":
                await changed.wait()
                changed.clear()
        finally:
            waiting.discard(changed)
            if not waiting:
                del self._changes[blob.file_name]

    def _open(self, name: str) -> _Upload:
        upload = self._uploads.get(name) or self._uploads.setdefault(name, _Upload(IncomingFile(self._store.files)))
        if upload.expiry is not None:
            upload.expiry.cancel()
        upload.expiry = asyncio.get_running_loop().call_later(IDLE_S, self._discard, name, upload)
        return upload

    def _discard(self, name: str, upload: _Upload) -> None:
        async def delete() -> None:
            async with upload.lock:
                with contextlib.suppress(OSError, RuntimeError):  # The next start deletes it.
                    await self._store.on_disk(upload.file.discard)

        if self._uploads.get(name) is upload:
            del self._uploads[name]
            if upload.expiry is not None:
                upload.expiry.cancel()
            task = asyncio.create_task(delete())
            self._discarding.add(task)
            task.add_done_callback(self._discarding.discard)


def not_available(error: OSError) -> ProblemError:
    """503 for what a disk, a bucket or other nodes did not do."""
    LOG.warning("%s", error)
    return UnavailableError(str(error), code="blob_unavailable", retry_after_s=1)

"""Receives blob uploads on the leader: appends the parts in order, verifies the SHA-256 and stores the first copy.

Other nodes forward upload requests, so a client may send parts to any node. Progress is tracked only in this process. After a
leader change the response reports 0 bytes received, and the client starts again.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import dataclass, field
from typing import Final

from taskquorum.errors import GoneError, InvalidError, NotFoundError, ProblemError, UnavailableError
from taskquorum_server.features.blobs.bucket import ObjectMissingError
from taskquorum_server.features.blobs.files import IncomingFile
from taskquorum_server.features.blobs.schema import BlobShown, file_name
from taskquorum_server.features.blobs.store import BlobStore

LOG = logging.getLogger("taskquorum.blobs")

IDLE_S: Final = 600.0
"""An upload that makes no progress for this many seconds is discarded."""
OBJECT_CHECK_S: Final = 3.0
"""Timeout for checking that a blob's object is still in the bucket. If the check times out, the object is assumed to be there."""


@dataclass(slots=True)
class _Upload:
    file: IncomingFile
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    expiry: asyncio.TimerHandle | None = None
    storing: asyncio.Task[ProblemError | None] | None = None
    """The task that stores the first copy. It keeps running after the request that started it has ended."""


class Uploads:
    """The uploads in progress. Their number is bounded, because each belongs to a blob in the state. Use it only from the event
    loop.
    """

    def __init__(self, store: BlobStore) -> None:
        self._store = store
        self._uploads: dict[str, _Upload] = {}
        self._changes: dict[str, set[asyncio.Event]] = {}
        self._discarding: set[asyncio.Task[None]] = set()

    def received(self, blob: BlobShown) -> int:
        """Returns the offset at which the next part must start."""
        if blob.has_copy:
            return blob.bytes
        upload = self._uploads.get(blob.file_name)
        return 0 if upload is None else upload.file.received

    def on_blob(self, tenant: str, sha256: str, revision: int) -> None:
        """Handles a change to a blob: its list of copies changed, or it was deleted."""
        name = file_name(sha256, revision)
        for changed in self._changes.get(name, ()):
            changed.set()
        upload = self._uploads.get(name)
        if upload is not None and upload.storing is None and self._store.find(tenant, sha256) is None:
            self._discard(name, upload)  # The blob was deleted, so free its disk space right away.

    async def prepare(self, blob: BlobShown) -> None:
        """Checks that there is room for the blob, or that its object is still in the bucket. Raises ProblemError or OSError."""
        store = self._store
        if not blob.has_copy:
            await store.on_disk(store.files.check_room, blob.bytes - self.received(blob))
        elif blob.in_bucket and store.bucket is not None:
            try:
                async with asyncio.timeout(OBJECT_CHECK_S):
                    if await store.in_bucket(store.bucket.has, blob.file_name, blob.bytes):
                        return
            except OSError:
                return
            await store.report(blob, "not_in_bucket")

    async def add_part(self, blob: BlobShown, offset: int, data: bytes) -> None:
        """Appends the new bytes of a part. A part that would leave a gap is ignored. Raises ProblemError or OSError."""
        if offset + len(data) > blob.bytes:
            raise InvalidError(
                f"the part ends at byte {offset + len(data)}, but the blob has only {blob.bytes} bytes. Check the offset "
                "and the declared size",
                field="offset",
            )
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
        """Stores a blob whose parts have all arrived, and waits up to `wait_s` for the status `stored`. Raises ProblemError."""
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
                    # Report this node's copy again, so that the copies are recounted. If voters have been removed since the last
                    # report, the existing copies may now be a majority.
                    await self._store.report(blob, "on_node")
                await self._until_stored(blob)

    async def _store_first_copy(self, blob: BlobShown, upload: _Upload) -> ProblemError | None:
        store = self._store
        file = upload.file
        try:
            async with upload.lock:
                if file.sha256 != blob.sha256:
                    raise InvalidError(
                        f"the uploaded data has the SHA-256 {file.sha256} instead of {blob.sha256} and was discarded. "
                        "Check the hash and upload it again",
                        code="blob_mismatch",
                    )
                await store.on_disk(file.append, b"")
                if store.bucket is None:
                    await store.on_disk(store.files.keep, file, blob.file_name)
                else:
                    await store.in_bucket(store.bucket.put, file.path, blob.file_name)
                await store.report(blob, "on_node" if store.bucket is None else "in_bucket")
        except NotFoundError as problem:
            # The blob was deleted during the upload, so trigger the removal of the file that was just stored.
            store.node.on_blob(blob.tenant, blob.sha256, blob.create_revision)
            self._discard(blob.file_name, upload)
            return problem
        except (OSError, ProblemError) as error:
            if store.bucket is None or isinstance(error, InvalidError):
                self._discard(blob.file_name, upload)
            return error if isinstance(error, ProblemError) else not_available(error)
        self._discard(blob.file_name, upload)
        return None

    async def _until_stored(self, blob: BlobShown) -> None:
        changed = asyncio.Event()
        waiting = self._changes.setdefault(blob.file_name, set())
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
                with contextlib.suppress(OSError, RuntimeError):  # On failure, the file is deleted at the next startup.
                    await self._store.on_disk(upload.file.discard)

        if self._uploads.get(name) is upload:
            del self._uploads[name]
            if upload.expiry is not None:
                upload.expiry.cancel()
            task = asyncio.create_task(delete())
            self._discarding.add(task)
            task.add_done_callback(self._discarding.discard)


def not_available(error: OSError) -> ProblemError:
    """Converts a blob I/O error to an HTTP error: 410 if the object is gone from the bucket, and 503 for any other failure."""
    LOG.warning("%s", error)
    if isinstance(error, ObjectMissingError):
        return GoneError(str(error), code="blob_lost")
    return UnavailableError(str(error), code="blob_unavailable", retry_after_s=1)

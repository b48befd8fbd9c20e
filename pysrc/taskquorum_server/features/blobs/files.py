"""The files of blobs in a node's data directory. Every function waits for the disk: they are for worker threads.

What always holds: a file in the folder itself was whole, compared with its SHA-256 and synced before it got its name; parts lie
in `incoming/`, which a start empties; a damaged file is moved to `damaged/` and belongs to the operator.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from taskquorum.errors import StorageFullError
from taskquorum_server._native import BLOB_CHUNK_BYTES_MAX
from taskquorum_server.fsync import fsync_path
from taskquorum_server.http.disk import FREE_SHARE_MIN

RESERVE_BYTES_MAX: Final = 1 << 30
"""Blobs leave a hundredth of the disk, and at most this, above the share at which submits are refused."""
SYNC_BYTES: Final = 4 << 20
"""Written between two syncs: a sync of the log must not wait for gigabytes of another file."""
_NAME: Final = re.compile(r"[0-9a-f]{64}-([0-9]{1,20})")


class DamagedFileError(OSError):
    """The disk does not have the bytes that were written."""


def create_revision(name: str) -> int | None:
    """The revision in the name of a blob's file; None for any other name."""
    found = _NAME.fullmatch(name)
    return None if found is None else int(found[1])


class BlobFiles:
    """The folder is made with the first file."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        shutil.rmtree(folder / "incoming", ignore_errors=True)

    def names(self) -> set[str]:
        """Of all files, once their names are synced: the process before may have died between a rename and its sync."""
        if not self.folder.is_dir():
            return set()
        names = {name for name in os.listdir(self.folder) if create_revision(name) is not None}
        fsync_path(self.folder)
        return names

    def has(self, name: str) -> bool:
        return (self.folder / name).exists()

    def check_room(self, size: int) -> None:
        """Raises StorageFullError if so many more bytes would come near the share of the disk that the log needs."""
        usage = shutil.disk_usage(self.folder.parent)
        room = usage.free - int(usage.total * FREE_SHARE_MIN) - min(RESERVE_BYTES_MAX, usage.total // 100)
        if size > room:
            raise StorageFullError(f"the disk has room for {max(0, room)} bytes of blobs, not for {size}", retry_after_s=30)

    def read(self, name: str, start: int, stop: int) -> Iterator[bytes]:
        """Holds no descriptor between two chunks. Raises OSError, and DamagedFileError where trying again is of no use."""
        for offset in range(start, stop, BLOB_CHUNK_BYTES_MAX):
            length = min(BLOB_CHUNK_BYTES_MAX, stop - offset)
            with (self.folder / name).open("rb", buffering=0) as file:
                try:
                    chunk = os.pread(file.fileno(), length, offset)
                except OSError as error:
                    raise DamagedFileError(f"{self.folder / name}: {error}") from error
            if len(chunk) != length:
                raise DamagedFileError(f"{self.folder / name} ends after {offset + len(chunk)} bytes")
            yield chunk

    def keep(self, incoming: IncomingFile, name: str) -> None:
        """Gives a whole file its name, durably."""
        fsync_path(incoming.path)
        incoming.path.replace(self.folder / name)
        fsync_path(self.folder)
        fsync_path(self.folder.parent)

    def delete(self, name: str) -> None:
        (self.folder / name).unlink(missing_ok=True)

    def set_aside(self, name: str) -> Path:
        aside = self.folder / "damaged" / name
        aside.parent.mkdir(exist_ok=True)
        return (self.folder / name).replace(aside)


class IncomingFile:
    """A file that grows at its end; for one thread at a time."""

    def __init__(self, files: BlobFiles) -> None:
        self.path = files.folder / "incoming" / secrets.token_hex(16)
        self.received = 0
        self._files = files
        self._digest = hashlib.sha256()
        self._synced = 0

    @property
    def sha256(self) -> str:
        return self._digest.hexdigest()

    def append(self, data: bytes) -> None:
        """Raises StorageFullError with nothing done; after an OSError the file is of no more use."""
        self._files.check_room(len(data))
        if not self.received:
            self.path.parent.mkdir(parents=True, exist_ok=True)
        with self.path.open("ab") as file:
            file.write(data)
        if self.received + len(data) - self._synced >= SYNC_BYTES:
            fsync_path(self.path)
            self._synced = self.received + len(data)
        self._digest.update(data)
        self.received += len(data)

    def discard(self) -> None:
        self.path.unlink(missing_ok=True)

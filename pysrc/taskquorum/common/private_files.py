"""Writes files that only their owner can read, such as backups and exports."""

from __future__ import annotations

import contextlib
import os
import stat
from typing import BinaryIO, Final

FILE_MODE: Final = 0o600


def open_private(path: str | os.PathLike[str], *, append: bool = False) -> BinaryIO:
    """Opens a file for writing, and makes it private even if it exists already. Raises OSError."""
    return open(path, "ab" if append else "wb", opener=_open_descriptor)


def _open_descriptor(path: str, flags: int) -> int:
    descriptor = os.open(path, flags, FILE_MODE)
    # A device or pipe keeps its mode. The change fails for another user's file, and on a file system without modes.
    with contextlib.suppress(OSError):
        if stat.S_ISREG(os.fstat(descriptor).st_mode):
            os.fchmod(descriptor, FILE_MODE)
    return descriptor

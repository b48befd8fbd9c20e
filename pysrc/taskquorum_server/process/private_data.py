"""Keeps the other users of the machine out of a data directory."""

from __future__ import annotations

import contextlib
import logging
import os
import re
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

LOG: Final = logging.getLogger("taskquorum.server")
_GROUP_AND_OTHERS: Final = 0o077
_NODE_ENTRY: Final = re.compile(
    r"log|state-\d+|blobs|snapshots|incoming|backups|seed|restoring|rebuilding|quarantine|damaged-.+"
    r"|identity|witness|observer|LOCK|usage\.json|demands\.json"
)
"""The names that a node creates in its data directory. An operator may keep other files there, which keep their modes."""


def keep_private(data_dir: Path) -> None:
    """Makes an existing data directory private, and every file that this process creates from now on."""
    # The umask is the only way to set the modes of RocksDB's files.
    os.umask(_GROUP_AND_OTHERS)
    tighten(data_dir)


@contextlib.contextmanager
def creating_privately() -> Iterator[None]:
    """Makes the files private that any thread of this process creates during the block."""
    previous = os.umask(_GROUP_AND_OTHERS)
    try:
        yield
    finally:
        os.umask(previous)


def tighten(data_dir: Path) -> None:
    """Removes the rights of the group and of other users from a data directory, as far as this user owns it.

    A volume often belongs to root, and the node writes to it through its group. Only the node's files in it are changed then.
    """
    try:
        directory = data_dir.resolve()
        names = set(os.listdir(directory)) - {"lost+found"}
        is_shared = bool(directory.stat().st_mode & stat.S_ISVTX)
    except OSError:
        return  # Opening the store creates the directory, or reports why it is unusable.
    own_names = [name for name in names if _NODE_ENTRY.fullmatch(name)]
    try:
        # A mistyped --data-dir must not lock other users out of /tmp or of an unrelated directory.
        if not is_shared and (own_names or not names) and _is_open(directory):
            _close(directory)
        for name in own_names:
            _tighten_tree(directory / name)
    except OSError as error:
        LOG.warning("cannot make the data directory private: %s. Restrict access to %s yourself", error, data_dir)


def _tighten_tree(path: Path) -> None:
    """Skips private directories, so that a start does not visit every blob. A directory is therefore changed last."""
    # Another node may be running in this directory, and delete files before this one fails to get the lock.
    with contextlib.suppress(FileNotFoundError):
        if not _is_open(path):
            return
        if path.is_dir():
            for child in path.iterdir():
                _tighten_tree(child)
        _close(path)


def _is_open(path: Path) -> bool:
    """Returns whether a path belongs to this user and gives rights to others. Symbolic links are not followed."""
    status = path.lstat()
    return status.st_uid == os.geteuid() and not stat.S_ISLNK(status.st_mode) and bool(status.st_mode & _GROUP_AND_OTHERS)


def _close(path: Path) -> None:
    path.chmod(stat.S_IMODE(path.stat().st_mode) & ~_GROUP_AND_OTHERS)

"""Protects a resource from former holders of a lock, by rejecting fencing tokens that are older than the newest one seen.

After a write with some token has been allowed, no write with a smaller token is. If the fence has a file, this also holds after a
restart.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

from taskquorum.common.fsync import fsync
from taskquorum.errors import TaskquorumError

_DIGITS = 20
"""Width of the token in the file. It fits any token, and is small enough to be written atomically."""


class StaleToken(TaskquorumError):
    """Raised when a fencing token is older than one that the resource has already seen, because its holder has lost the lock."""

    def __init__(self, token: int, highest: int) -> None:
        super().__init__(
            f"fencing token {token} is older than {highest}, so another holder has acquired the lock since. Acquire the "
            "lock again before writing"
        )
        self.token = token
        self.highest = highest


class Fence:
    """Rejects writes to one resource from former holders of a lock.

    A fence is thread-safe. If it has a file, all processes on one machine can share it.
    """

    def __init__(self, path: str | Path | None = None) -> None:
        """Creates a fence.

        Args:
            path: A file in which the fence stores the highest token. It is created if it does not exist, and must not be used for
                anything else.
        """
        self._lock = threading.Lock()
        self._highest = 0
        self._file = None if path is None else os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        self._path = os.path.abspath(path or "")
        self._pid = os.getpid()

    def close(self) -> None:
        """Closes the fence's file, if it has one."""
        if self._file is not None:
            os.close(self._file)
            self._file = None

    @property
    def highest(self) -> int:
        """The highest token seen so far, or 0 if there has been none."""
        with self._alone():
            return self._highest

    @contextmanager
    def guard(self, token: int) -> Iterator[None]:
        """Returns a context manager in which to write to the resource. No other holder can enter until the block ends.

        Raises:
            StaleToken: A newer token has been seen. The block does not run.
        """
        with self._alone():
            if token < self._highest:
                raise StaleToken(token, self._highest)
            if token > self._highest:
                self._keep(token)
            yield

    def check(self, token: int) -> None:
        """Raises StaleToken if a newer token has been seen.

        Prefer `guard`, because the lock can change hands between this check and your write.
        """
        with self.guard(token):
            pass

    @contextmanager
    def _alone(self) -> Iterator[None]:
        with self._lock:
            if self._file is None:
                yield
                return
            if self._pid != os.getpid():
                # A forked child reopens the file, because with the inherited descriptor it would share its parent's file lock.
                inherited, self._file, self._pid = self._file, os.open(self._path, os.O_RDWR), os.getpid()
                os.close(inherited)
            with _file_lock(self._file):
                os.lseek(self._file, 0, os.SEEK_SET)
                self._highest = int(os.read(self._file, _DIGITS) or b"0")
                yield

    def _keep(self, token: int) -> None:
        """Stores a new highest token, and syncs it to disk before any write is made with it."""
        if self._file is not None:
            os.lseek(self._file, 0, os.SEEK_SET)
            os.write(self._file, b"%0*d" % (_DIGITS, token))
            fsync(self._file)
        self._highest = token


@contextmanager
def _posix_lock(file: int) -> Iterator[None]:
    import fcntl

    fcntl.flock(file, fcntl.LOCK_EX)
    try:
        yield
    finally:
        fcntl.flock(file, fcntl.LOCK_UN)


@contextmanager
def _windows_lock(file: int) -> Iterator[None]:
    """Locks the file's first byte. `msvcrt.locking` gives up after ten seconds, so it is called in a loop."""
    msvcrt = import_module("msvcrt")
    os.lseek(file, 0, os.SEEK_SET)
    while True:
        try:
            msvcrt.locking(file, msvcrt.LK_LOCK, 1)
            break
        except OSError as error:
            if error.errno != errno.EDEADLK:
                raise
    try:
        yield
    finally:
        os.lseek(file, 0, os.SEEK_SET)
        msvcrt.locking(file, msvcrt.LK_UNLCK, 1)


_file_lock = _posix_lock if find_spec("fcntl") else _windows_lock

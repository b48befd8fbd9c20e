"""The other half of a lock: a resource that refuses every holder before the last one that it has seen.

What always holds: once an effect under a token was admitted, none under a smaller one is; with a path, also after a restart.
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

from taskquorum.errors import TaskquorumError

_DIGITS = 20
"""A token fits; so few bytes at the beginning of a file are written as one."""


class StaleToken(TaskquorumError):
    """The token is older than one that the resource has seen: its holder has lost the lock."""

    def __init__(self, token: int, highest: int) -> None:
        super().__init__(f"token {token} is older than {highest}: the lock has had another holder since")
        self.token = token
        self.highest = highest


class Fence:
    """Guards one resource; for any thread, and with a path for any process of one machine."""

    def __init__(self, path: str | Path | None = None) -> None:
        """`path` is a file of the fence's own that keeps the highest token; it is made when it is missing."""
        self._lock = threading.Lock()
        self._highest = 0
        self._file = None if path is None else os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        self._path, self._pid = os.path.abspath(path or ""), os.getpid()

    def close(self) -> None:
        """Closes the file, if there is one."""
        if self._file is not None:
            os.close(self._file)
            self._file = None

    @property
    def highest(self) -> int:
        """The highest token seen, 0 for none."""
        with self._alone():
            return self._highest

    @contextmanager
    def guard(self, token: int) -> Iterator[None]:
        """Do the effect inside: meanwhile no other holder is admitted. Raises StaleToken before it begins."""
        with self._alone():
            if token < self._highest:
                raise StaleToken(token, self._highest)
            if token > self._highest:
                self._keep(token)
            yield

    def check(self, token: int) -> None:
        """Raises StaleToken for an old token. What is written after it returned may come too late: prefer `guard`."""
        with self.guard(token):
            pass

    @contextmanager
    def _alone(self) -> Iterator[None]:
        with self._lock:
            if self._file is None:
                yield
                return
            if self._pid != os.getpid():
                # A forked child shares the open file with its parent, and would share the lock.
                inherited, self._file, self._pid = self._file, os.open(self._path, os.O_RDWR), os.getpid()
                os.close(inherited)
            with _file_lock(self._file):
                os.lseek(self._file, 0, os.SEEK_SET)
                self._highest = int(os.read(self._file, _DIGITS) or b"0")
                yield

    def _keep(self, token: int) -> None:
        """On the disk before the first effect under the token."""
        if self._file is not None:
            os.lseek(self._file, 0, os.SEEK_SET)
            os.write(self._file, b"%0*d" % (_DIGITS, token))
            os.fsync(self._file)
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
    """Locks the first byte; each call waits ten seconds for it."""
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

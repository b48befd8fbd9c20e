"""Flushes a file's data to disk. All Python code syncs files through this module."""

import errno
import os
import sys


def fsync(descriptor: int) -> None:
    """Like `os.fsync`, but on macOS it also empties the drive's cache, which a plain fsync does not do there."""
    if sys.platform == "darwin":
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            # Some network file systems only offer the plain call. Any other error means that the data may be lost.
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):
                raise
    os.fsync(descriptor)

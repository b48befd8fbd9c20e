"""Follows the changes of a client's CA file, so that a long-running program survives the replacement of the CA."""

from __future__ import annotations

import contextlib
import os
import ssl

from taskquorum.common.tls import authorities


class CaFile:
    """Provides the TLS context for a PEM file, or for the system's CAs if the path is None."""

    def __init__(self, path: str | None) -> None:
        """Loads the file. Raises OSError if it is unreadable or has no certificates."""
        # A task may change the working directory later.
        self._path = path and os.path.abspath(path)
        try:
            self._stamp = self._current_stamp()
            self._context = authorities(path)
        except OSError as error:
            reason = error.strerror or str(error)
            message = (
                f"cannot load CA certificates from {path!r}: {reason}. Set --ca, ca= or TASKQUORUM_CA to a PEM file with "
                "the CA's certificate"
            )
            failure = type(error)(message)
            failure.strerror = message  # Without it, an `ssl.SSLError` prints as the tuple of its arguments.
            raise failure from error

    def context(self) -> ssl.SSLContext:
        """Returns the context for the file's current content. While the file is missing or invalid, the last one stays in use."""
        with contextlib.suppress(OSError):
            stamp = self._current_stamp()
            if stamp != self._stamp:
                self._context = authorities(self._path)
                self._stamp = stamp
        return self._context

    def _current_stamp(self) -> tuple[int, int, int] | None:
        if self._path is None:
            return None
        status = os.stat(self._path)
        return status.st_ino, status.st_size, status.st_mtime_ns

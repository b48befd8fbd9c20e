"""Reloads certificates, administrator tokens and JWT keys while the node is running.

The files are checked every POLL_S, and immediately on SIGHUP. If a file is invalid, the error is logged and the previous contents
stay in use.
"""

from __future__ import annotations

import logging
import os
import signal
from asyncio import AbstractEventLoop, TimerHandle
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from taskquorum.errors import ConfigError
from taskquorum_server.settings.config import Config, check_admin_tokens, read_admin_tokens

if TYPE_CHECKING:
    from taskquorum.common.tls import Certificate, Ends
    from taskquorum_server import _native
    from taskquorum_server.auth.authenticator import Authenticator

LOG = logging.getLogger("taskquorum.reload")
POLL_S: Final = 10.0


class FileWatcher:
    """Calls `read` when one of the files has changed since the last check. Symbolic links are followed."""

    def __init__(self, files: tuple[Path, ...], read: Callable[[], None]) -> None:
        self._files = files
        self._read = read
        self._loaded_stamps = self._stamps()

    def _stamps(self) -> tuple[tuple[int, int, int] | None, ...]:
        return tuple(map(_stamp, self._files))

    def refresh(self) -> None:
        stamps = self._stamps()
        if stamps == self._loaded_stamps:
            return
        self._loaded_stamps = stamps
        names = ", ".join(map(str, self._files))
        try:
            self._read()
        except (ConfigError, OSError, ValueError) as error:
            LOG.error("reload of %s failed, so the previous contents stay in use until the file is corrected: %s", names, error)
        else:
            LOG.info("reloaded %s", names)


def _stamp(file: Path) -> tuple[int, int, int] | None:
    try:
        stat = os.stat(file)
    except OSError:
        return None
    return stat.st_ino, stat.st_mtime_ns, stat.st_size


def refreshers(
    config: Config, authenticator: Authenticator | None, native: _native.Node, certificate: Certificate | None, ends: Ends
) -> list[Callable[[], None]]:
    """Returns a callback for each reloadable file. Each callback reloads its file if it has changed."""
    callbacks: list[Callable[[], None]] = []
    if certificate is not None:
        callbacks += [certificate.refresh, ends.refresh]
    ca = config.tls_ca
    cert = config.tls_cert
    key = config.tls_key
    if ca is not None and cert is not None and key is not None:
        callbacks.append(FileWatcher((ca, cert, key), lambda: native.reload_tls(str(ca), str(cert), str(key))).refresh)
    tokens = config.admin_token_file
    if authenticator is not None and tokens is not None:

        def reload_tokens() -> None:
            text = read_admin_tokens(tokens)
            check_admin_tokens(text)
            authenticator.set_admin_tokens(text)

        callbacks.append(FileWatcher((tokens,), reload_tokens).refresh)
    if authenticator is not None and config.jwt_key is not None and authenticator.jwt_verifier is not None:
        callbacks.append(FileWatcher((config.jwt_key,), authenticator.jwt_verifier.refresh).refresh)
    return callbacks


def poll_files(loop: AbstractEventLoop, refresh: list[Callable[[], None]]) -> Callable[[], None]:
    """Runs the `refresh` callbacks periodically and on SIGHUP. Returns a function that stops the polling."""

    def refresh_all() -> None:
        for refresh_file in refresh:
            refresh_file()

    timer: TimerHandle

    def poll() -> None:
        nonlocal timer
        refresh_all()
        timer = loop.call_later(POLL_S, poll)

    loop.add_signal_handler(signal.SIGHUP, refresh_all)
    timer = loop.call_later(POLL_S, poll)
    return lambda: timer.cancel()

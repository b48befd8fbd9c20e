"""Reloads certificates, administrator tokens, peer secrets and JWT keys while the node is running.

The files are checked every POLL_S, and immediately on SIGHUP. If a file is invalid, the error is logged and the previous contents
stay in use. The file is then read again at every check, and the alert `reload_failing` fires if it stays invalid.
"""

from __future__ import annotations

import logging
import os
import signal
from asyncio import AbstractEventLoop
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from taskquorum.errors import ConfigError
from taskquorum_server._native import NativeError
from taskquorum_server.process.timers import RepeatingTimer
from taskquorum_server.settings.config import Config, check_peer_secrets, check_secrets, read_secrets

if TYPE_CHECKING:
    from taskquorum.common.tls import Certificate, Ends
    from taskquorum_server import _native
    from taskquorum_server.auth.authenticator import Authenticator

LOG = logging.getLogger("taskquorum.reload")
POLL_S: Final = 10.0

Refreshers = Mapping[str, Callable[[], None]]
"""Callbacks that reload their files if those have changed, and raise if they are invalid. A key names the files' options."""


class Reloader:
    """Runs the refreshers periodically and on SIGHUP. The failure of one does not affect the others."""

    def __init__(self, loop: AbstractEventLoop, refreshers: Refreshers) -> None:
        self._loop = loop
        self._refreshers = refreshers
        self._errors: dict[str, str] = {}
        self._timer = RepeatingTimer(loop, POLL_S, self.refresh)

    def start(self) -> None:
        self._loop.add_signal_handler(signal.SIGHUP, self.refresh)
        self._timer.start()

    def stop(self) -> None:
        self._timer.stop()

    def failing(self) -> list[str]:
        """Returns the options whose files could not be loaded at the last check."""
        return list(self._errors)

    def refresh(self) -> None:
        for options, refresh in self._refreshers.items():
            try:
                refresh()
            except Exception as error:  # noqa: BLE001 — the other files must still be reloaded.
                self._on_error(options, error)
            else:
                self._errors.pop(options, None)

    def _on_error(self, options: str, error: Exception) -> None:
        if self._errors.get(options) == str(error):
            return
        self._errors[options] = str(error)
        is_expected = isinstance(error, ConfigError | NativeError | OSError | ValueError)
        LOG.error(
            "reload of %s failed, so the previous contents stay in use until the file is corrected: %s",
            options,
            error,
            exc_info=None if is_expected else error,
        )


class FileWatcher:
    """Calls `read` when one of the files has changed since it last succeeded. Symbolic links are followed."""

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
        self._read()
        self._loaded_stamps = stamps
        LOG.info("reloaded %s", ", ".join(map(str, self._files)))


def _stamp(file: Path) -> tuple[int, int, int] | None:
    try:
        stat = os.stat(file)
    except OSError:
        return None
    return stat.st_ino, stat.st_mtime_ns, stat.st_size


def refreshers(
    config: Config,
    authenticator: Authenticator | None,
    native: _native.Node,
    certificate: Certificate | None,
    ends: Ends,
    set_peer_secrets: Callable[[str], None],
) -> Refreshers:
    """Returns the refreshers for the files in a node's configuration."""
    callbacks: dict[str, Callable[[], None]] = {}
    if certificate is not None:
        callbacks["--tls-cert or --tls-key"] = certificate.refresh
        callbacks["the certificates' expiry times"] = ends.refresh
    ca = config.tls_ca
    cert = config.tls_cert
    key = config.tls_key
    if ca is not None and cert is not None and key is not None:
        between_nodes = FileWatcher((ca, cert, key), lambda: native.reload_tls(str(ca), str(cert), str(key)))
        callbacks["--tls-ca, --tls-cert or --tls-key"] = between_nodes.refresh
    tokens = config.admin_token_file
    if authenticator is not None and tokens is not None:

        def reload_tokens() -> None:
            text = read_secrets(tokens, "--admin-token-file")
            check_secrets(text, "--admin-token-file")
            authenticator.set_admin_tokens(text)

        callbacks["--admin-token-file"] = FileWatcher((tokens,), reload_tokens).refresh
    if (secrets := config.peer_secret_file) is not None:

        def reload_secrets() -> None:
            text = read_secrets(secrets, "--peer-secret-file")
            check_peer_secrets(text, config.admin_token)
            set_peer_secrets(text)

        callbacks["--peer-secret-file"] = FileWatcher((secrets,), reload_secrets).refresh
    if authenticator is not None and config.jwt_key is not None and authenticator.jwt_verifier is not None:
        callbacks["--jwt-key"] = FileWatcher((config.jwt_key,), authenticator.jwt_verifier.refresh).refresh
    return callbacks

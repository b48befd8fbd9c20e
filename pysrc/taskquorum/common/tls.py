"""TLS of the HTTP side: a node's own certificate, which can be changed while it serves, and whom clients trust."""

from __future__ import annotations

import logging
import os
import ssl
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from taskquorum.common.json_errors import BYTE_ORDER_MARK, utf8
from taskquorum.errors import ConfigError

LOG = logging.getLogger("taskquorum.tls")

KINDS: Final = {"node": "this node's certificate", "authority": "the certificate of the nodes' authority"}


def plain(pem: bytes) -> bytes:
    """The text of a PEM file without what editors make of it: a byte order mark, or UTF-16, which Windows calls Unicode."""
    try:
        return utf8(pem)
    except ValueError:  # Comments in another encoding do no harm.
        return pem


def _refuse_wide(option: str, file: Path) -> None:
    """Raises ConfigError for a file that cannot be read only because of how it was saved."""
    pem = file.read_bytes()
    if plain(pem) != pem.removeprefix(BYTE_ORDER_MARK):
        raise ConfigError(f"{option}: {file} is saved as UTF-16, which Windows calls Unicode: save it as UTF-8")


class Certificate:
    """A certificate with its key. New connections get the newest pair that fits together."""

    def __init__(self, cert: Path, key: Path) -> None:
        """Raises ConfigError when they cannot be used."""
        self._files = (cert, key)
        try:
            _refuse_wide("--tls-cert", cert)
            _refuse_wide("--tls-key", key)
            self._seen = self._stamp()
            self.context = _serving(cert, key)
        except OSError as error:  # `ssl.SSLError` is one.
            raise ConfigError(f"--tls-cert, --tls-key: {cert} and {key} are no certificate and its key: {error}") from error

    def _stamp(self) -> tuple[tuple[int, int, int], ...]:
        """Changes whenever a file does, also behind a link (Kubernetes changes where its secrets point)."""
        return tuple((found.st_ino, found.st_mtime_ns, found.st_size) for found in map(os.stat, self._files))

    def refresh(self) -> None:
        """Takes the files as they are now, if they changed. Those that do not fit together are logged and left."""
        try:
            stamp = self._stamp()
            if stamp == self._seen:
                return
            _refuse_wide("--tls-cert", self._files[0])
            _refuse_wide("--tls-key", self._files[1])
            # Tried on a context of its own: half a change would leave the one in use without a key.
            _serving(*self._files)
            self.context.load_cert_chain(*self._files)
        except (OSError, ConfigError) as error:
            LOG.warning("the changed certificate %s is not taken, the old one stays: %s", self._files[0], error)
            return
        self._seen = stamp
        LOG.warning("serving with the changed certificate %s", self._files[0])


class Ends:
    """When certificates end: by kind the files, and `at` in seconds since 1970."""

    def __init__(self, files: Mapping[str, Path]) -> None:
        """Raises ConfigError for a certificate that has expired: no client would connect to this node."""
        self._files = files
        self.at: dict[str, float] = {}
        self.refresh()
        for kind, file in files.items():
            option = "--tls-ca" if kind == "authority" else "--tls-cert"
            ends = self.at.get(kind)
            if ends is None and file.exists():
                _refuse_wide(option, file)
            elif ends is not None and ends <= time.time():
                moment = datetime.fromtimestamp(ends, UTC).isoformat(timespec="minutes").replace("+00:00", "Z")
                raise ConfigError(f"{option}: {files[kind]} ended on {moment}: renew it as docs/troubleshooting.md says")

    def first(self) -> tuple[str, float]:
        """Which ends first, in words, and when; ("", 0) without any."""
        ends, kind = min(((ends, kind) for kind, ends in self.at.items()), default=(0.0, ""))
        return KINDS.get(kind, ""), ends

    def refresh(self) -> None:
        """Reads the files again. A file that cannot be read keeps its expiry: where it is used, its error is logged."""
        for kind, file in self._files.items():
            try:
                self.at[kind] = _end(file, kind)
            except (OSError, ValueError):
                continue


def _end(file: Path, kind: str) -> float:
    """The first of a chain is the node's own; of an authority, an old one and its successor may stand side by side."""
    # Only TLS needs it.
    from cryptography.x509 import load_pem_x509_certificates

    ends = [found.not_valid_after_utc.timestamp() for found in load_pem_x509_certificates(file.read_bytes())]
    return max(ends) if kind == "authority" else ends[0]


def _serving(cert: Path, key: Path) -> ssl.SSLContext:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_alpn_protocols(["http/1.1"])
    context.load_cert_chain(cert, key)
    return context


def authorities(ca: str | Path | None) -> ssl.SSLContext:
    """For clients: trusts the authorities in a PEM file, however it was saved, or those of the system. Raises OSError."""
    if ca is None:
        return ssl.create_default_context()
    pem = Path(ca).read_bytes()
    if (text := plain(pem)) == pem:
        return ssl.create_default_context(cafile=str(ca))
    # Without any text it would trust those of the system.
    return ssl.create_default_context(cadata=text.decode("ascii", "ignore") or " ")


def trusting(ca: str | Path | None) -> ssl.SSLContext:
    """As `authorities`, but raises ConfigError."""
    try:
        return authorities(ca)
    except OSError as error:
        raise ConfigError(f"{ca} holds no certificates of authorities in PEM: {error}") from error

"""TLS for HTTP: loads a node's certificate, reloads it while the node is running, and loads the CAs that clients trust."""

from __future__ import annotations

import logging
import os
import ssl
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import webencodings

from taskquorum.errors import ConfigError

LOG = logging.getLogger("taskquorum.tls")

KINDS: Final = {"node": "this node's certificate", "authority": "the certificate of the cluster's CA"}


def plain(pem: bytes) -> bytes:
    """Returns a PEM file's content as UTF-8 without a byte order mark. Only its comments can have bytes that are not ASCII."""
    text: str = webencodings.decode(pem, "utf-8", errors="replace")[0]
    return text.encode()


def _check_pem(option: str, file: Path) -> None:
    """Raises ConfigError for a file that OpenSSL would refuse without naming the cause."""
    pem = file.read_bytes()
    if b"-----BEGIN" not in plain(pem):
        raise ConfigError(f"{option}: {file} has no line -----BEGIN. Pass a PEM file, and save it as UTF-8")
    if b"-----BEGIN" not in pem:
        raise ConfigError(f"{option}: {file} is saved as UTF-16, which Windows calls Unicode. Save the file as UTF-8")


class Certificate:
    """A server certificate and its key. New connections use the most recent valid pair."""

    def __init__(self, cert: Path, key: Path) -> None:
        """Loads the certificate and key. Raises ConfigError if they are unreadable or do not match."""
        self._files = (cert, key)
        try:
            _check_pem("--tls-cert", cert)
            _check_pem("--tls-key", key)
            self._seen = self._stamp()
            self.context = _serving(cert, key)
        except OSError as error:  # This includes `ssl.SSLError`.
            raise ConfigError(
                f"--tls-cert, --tls-key: cannot load the certificate {cert} with the key {key}: {error}. Check that both "
                "are PEM files and that they belong together"
            ) from error

    def _stamp(self) -> tuple[tuple[int, int, int], ...]:
        """Returns a value that changes whenever either file does.

        It follows symlinks, which Kubernetes uses to update secrets.
        """
        return tuple((found.st_ino, found.st_mtime_ns, found.st_size) for found in map(os.stat, self._files))

    def refresh(self) -> None:
        """Reloads the files if they have changed. Raises ConfigError and keeps the old pair if the new one is invalid."""
        try:
            stamp = self._stamp()
            if stamp == self._seen:
                return
            _check_pem("--tls-cert", self._files[0])
            _check_pem("--tls-key", self._files[1])
            # The pair is tested on a separate context first, because a failed load would leave the live context without a key.
            _serving(*self._files)
            self.context.load_cert_chain(*self._files)
        except OSError as error:
            raise ConfigError(
                f"cannot load the changed certificate {self._files[0]}: {error}. Check that the certificate and key match"
            ) from error
        self._seen = stamp
        LOG.warning("reloaded the certificate %s, which new connections now use", self._files[0])


class Ends:
    """Tracks when certificates expire. `at` maps each kind of certificate to its expiry time as a Unix timestamp."""

    def __init__(self, files: Mapping[str, Path]) -> None:
        """Reads the certificates. Raises ConfigError if one has expired, because no client could connect to this node."""
        self._files = files
        self.at: dict[str, float] = {}
        self.refresh()
        for kind, file in files.items():
            option = "--tls-ca" if kind == "authority" else "--tls-cert"
            ends = self.at.get(kind)
            if ends is None and file.exists():
                _check_pem(option, file)
            elif ends is not None and ends <= time.time():
                moment = datetime.fromtimestamp(ends, UTC).isoformat(timespec="minutes").replace("+00:00", "Z")
                raise ConfigError(
                    f"{option}: the certificate {files[kind]} expired on {moment}. Renew it as described in "
                    "docs/operations/troubleshooting.md"
                )

    def first(self) -> tuple[str, float]:
        """Returns a description and the expiry time of the certificate that expires first, or ("", 0) if there is none."""
        ends, kind = min(((ends, kind) for kind, ends in self.at.items()), default=(0.0, ""))
        return KINDS.get(kind, ""), ends

    def refresh(self) -> None:
        """Reads the files again. An unreadable file keeps its previous expiry time, and the code that uses it logs the error."""
        for kind, file in self._files.items():
            try:
                self.at[kind] = _end(file, kind)
            except OSError, ValueError:
                continue


def _end(file: Path, kind: str) -> float:
    """Returns a file's expiry time: that of the first certificate in a node's chain, or the latest one in a CA bundle."""
    # Imported here because it is needed only with TLS.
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
    """Returns a client TLS context that trusts the CAs in a PEM file, or the system's CAs if `ca` is None. Raises OSError."""
    if ca is None:
        return ssl.create_default_context()
    pem = Path(ca).read_bytes()
    if (text := plain(pem)) == pem:
        return ssl.create_default_context(cafile=str(ca))
    # The space keeps `cadata` non-empty. With an empty string, Python would trust the system's CAs instead.
    return ssl.create_default_context(cadata=text.decode("ascii", "ignore") or " ")


def trusting(ca: str | Path | None) -> ssl.SSLContext:
    """Like `authorities`, but raises ConfigError instead of OSError."""
    try:
        return authorities(ca)
    except OSError as error:
        raise ConfigError(
            f"cannot load CA certificates from {ca}: {error}. Pass a PEM file that contains the CA's certificate"
        ) from error

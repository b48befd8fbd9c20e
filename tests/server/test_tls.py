"""Tests creating certificates, serving them, and replacing them while a server runs."""

import asyncio
import codecs
import json
import ssl
import stat
import time
from pathlib import Path

import pytest

from taskquorum.client.ca_file import CaFile
from taskquorum.common.tls import Certificate, Ends, trusting
from taskquorum.errors import ConfigError
from taskquorum_server import _native
from taskquorum_server.tools import certificates
from taskquorum_server.tools.certificates import init


async def serial(context: ssl.SSLContext, ca: Path, name: str) -> str:
    """Returns the serial number of the certificate that a server with this context presents for the host name `name`."""
    served = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0, ssl=context)
    async with served:
        port = served.sockets[0].getsockname()[1]
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=trusting(ca), server_hostname=name)
        shown = writer.get_extra_info("peercert")["serialNumber"]
        writer.close()
    return str(shown)


async def test_a_nodes_certificate_is_valid_for_its_id_and_its_hosts(tmp_path: Path) -> None:
    made = init(tmp_path / "c", ["node-1", "node-2"], ["tasks.example.org"])
    assert [path.name for path in made] == ["ca.key", "ca.pem", "node-1.key", "node-1.pem", "node-2.key", "node-2.pem"]
    for path in made:
        assert stat.S_IMODE(path.stat().st_mode) == (0o600 if path.suffix == ".key" else 0o644)
    certificate = Certificate(tmp_path / "c/node-1.pem", tmp_path / "c/node-1.key")
    for name in ("node-1", "tasks.example.org", "127.0.0.1", "localhost"):
        assert await serial(certificate.context, tmp_path / "c/ca.pem", name)
    with pytest.raises(ssl.SSLCertVerificationError):
        await serial(certificate.context, tmp_path / "c/ca.pem", "node-2")


async def test_a_changed_certificate_is_served_and_a_broken_one_is_not(tmp_path: Path) -> None:
    init(tmp_path, ["a", "b"])
    cert, key, ca = tmp_path / "a.pem", tmp_path / "a.key", tmp_path / "ca.pem"
    certificate = Certificate(cert, key)
    first = await serial(certificate.context, ca, "localhost")
    cert.write_bytes((tmp_path / "b.pem").read_bytes())
    with pytest.raises(ConfigError, match="certificate and key match"):
        certificate.refresh()  # The matching key has not been written yet.
    assert await serial(certificate.context, ca, "localhost") == first
    key.write_bytes((tmp_path / "b.key").read_bytes())
    certificate.refresh()
    assert await serial(certificate.context, ca, "localhost") != first


def test_existing_files_are_not_overwritten_and_later_nodes_use_the_same_ca(tmp_path: Path) -> None:
    init(tmp_path, ["a"])
    authority = (tmp_path / "ca.pem").read_bytes()
    with pytest.raises(ConfigError, match="a certificate for a already exists"):
        init(tmp_path, ["b", "a"])
    assert [path.name for path in init(tmp_path, ["b"])] == ["b.key", "b.pem"]
    assert (tmp_path / "ca.pem").read_bytes() == authority
    with pytest.raises(ConfigError, match="--tls-cert"):
        Certificate(tmp_path / "a.pem", tmp_path / "b.key")


def test_expiry_dates_are_tracked_and_an_expired_certificate_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A 20-day node certificate expires before the CA. After it is renewed for longer, the CA expires first.

    An expired certificate is rejected at startup, with its file name and expiry time.
    """
    monkeypatch.setattr(certificates, "NODE_DAYS", 20)
    init(tmp_path, ["a"])
    files = {"node": tmp_path / "a.pem", "authority": tmp_path / "ca.pem"}
    ends = Ends(files)
    which, at = ends.first()
    assert which == "this node's certificate" and 19 < (at - time.time()) / 86_400 < 20
    monkeypatch.setattr(certificates, "NODE_DAYS", 4_000)
    init(tmp_path, ["b"])
    (tmp_path / "a.pem").write_bytes((tmp_path / "b.pem").read_bytes())
    ends.refresh()
    assert "cluster's CA" in ends.first()[0]
    monkeypatch.setattr(certificates, "NODE_DAYS", 0)
    init(tmp_path, ["over"])
    with pytest.raises(ConfigError, match=r"--tls-cert: .*over.pem expired on 20\d\d-.*Z"):
        Ends({**files, "node": tmp_path / "over.pem"})
    assert Ends({}).first() == ("", 0.0)


@pytest.mark.parametrize("encoding", ["utf-16", "utf-8-sig"])
def test_certificates_saved_on_windows_are_read_or_their_encoding_is_named(tmp_path: Path, encoding: str) -> None:
    """Clients read a CA certificate in any of these encodings. A node accepts a byte order mark, but asks for UTF-8."""
    init(tmp_path, ["a"])
    ca, cert, key = (tmp_path / name for name in ("ca.pem", "a.pem", "a.key"))
    for file in (ca, cert, key):
        file.write_bytes(file.read_text().replace("\n", "\r\n").encode(encoding))
    assert len(trusting(ca).get_ca_certs()) == 1
    assert init(tmp_path, ["b"]), "the existing CA must still be able to sign"
    if encoding == "utf-8-sig":
        assert Certificate(cert, key).context and Ends({"authority": ca}).at
        files = {"ca": str(ca), "certificate": str(cert), "key": str(key)}
        _native.Node(json.dumps({"node_id": "a", "data_dir": str(tmp_path / "data"), "tls": files}).encode())
        return
    with pytest.raises(ConfigError, match=r"--tls-cert: .*a\.pem is saved as UTF-16.* Save the file as UTF-8"):
        Certificate(cert, key)
    with pytest.raises(ConfigError, match=r"--tls-ca: .*ca\.pem is saved as UTF-16.* Save the file as UTF-8"):
        Ends({"authority": ca})


def test_a_ca_file_that_is_not_pem_is_refused_with_a_sentence(tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_text("not a certificate")
    with pytest.raises(ssl.SSLError, match=r"^cannot load CA certificates from .* the CA's certificate$"):
        CaFile(str(tmp_path / "ca.pem"))


def test_an_empty_ca_file_does_not_fall_back_to_the_system_cas(tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_bytes(codecs.BOM_UTF16_LE)
    with pytest.raises(ConfigError, match=r"cannot load CA certificates from .*ca\.pem"):
        trusting(tmp_path / "ca.pem")

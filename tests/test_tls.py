"""Certificates: made, served, and changed while a server runs."""

import asyncio
import codecs
import json
import ssl
import stat
import time
from pathlib import Path

import pytest

from taskquorum.common.tls import Certificate, Ends, trusting
from taskquorum.errors import ConfigError
from taskquorum_server import _native
from taskquorum_server.tools import certificates
from taskquorum_server.tools.certificates import init


async def serial(context: ssl.SSLContext, ca: Path, name: str) -> str:
    """The number of the certificate that a server with this context shows to a client that asks for `name`."""
    served = await asyncio.start_server(lambda reader, writer: writer.close(), "127.0.0.1", 0, ssl=context)
    async with served:
        port = served.sockets[0].getsockname()[1]
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=trusting(ca), server_hostname=name)
        shown = writer.get_extra_info("peercert")["serialNumber"]
        writer.close()
    return str(shown)


async def test_a_nodes_certificate_holds_for_its_id_and_its_hosts(tmp_path: Path) -> None:
    made = init(tmp_path / "c", ["node-1", "node-2"], ["tasks.example.org"])
    assert [path.name for path in made] == ["ca.key", "ca.pem", "node-1.key", "node-1.pem", "node-2.key", "node-2.pem"]
    for path in made:
        assert stat.S_IMODE(path.stat().st_mode) == (0o600 if path.suffix == ".key" else 0o644)
    certificate = Certificate(tmp_path / "c/node-1.pem", tmp_path / "c/node-1.key")
    for name in ("node-1", "tasks.example.org", "127.0.0.1", "localhost"):
        assert await serial(certificate.context, tmp_path / "c/ca.pem", name)
    with pytest.raises(ssl.SSLCertVerificationError):
        await serial(certificate.context, tmp_path / "c/ca.pem", "node-2")


async def test_a_changed_certificate_is_served_and_a_broken_one_is_not(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    init(tmp_path, ["a", "b"])
    cert, key, ca = tmp_path / "a.pem", tmp_path / "a.key", tmp_path / "ca.pem"
    certificate = Certificate(cert, key)
    first = await serial(certificate.context, ca, "localhost")
    cert.write_bytes((tmp_path / "b.pem").read_bytes())
    certificate.refresh()  # Its key has not come yet.
    assert await serial(certificate.context, ca, "localhost") == first and "is not taken" in caplog.text
    key.write_bytes((tmp_path / "b.key").read_bytes())
    certificate.refresh()
    assert await serial(certificate.context, ca, "localhost") != first


def test_nothing_is_written_over_and_later_nodes_have_the_same_authority(tmp_path: Path) -> None:
    init(tmp_path, ["a"])
    authority = (tmp_path / "ca.pem").read_bytes()
    with pytest.raises(ConfigError, match="a: the file is there already"):
        init(tmp_path, ["b", "a"])
    assert [path.name for path in init(tmp_path, ["b"])] == ["b.key", "b.pem"]
    assert (tmp_path / "ca.pem").read_bytes() == authority
    with pytest.raises(ConfigError, match="--tls-cert"):
        Certificate(tmp_path / "a.pem", tmp_path / "b.key")


def test_the_end_of_a_certificate_is_known_and_one_that_has_ended_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node's certificate of 20 days beside an authority of years → it ends first. It is renewed → by the next look it does not.
    One that is over is refused at the start, with its file and its moment."""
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
    assert "authority" in ends.first()[0]
    monkeypatch.setattr(certificates, "NODE_DAYS", 0)
    init(tmp_path, ["over"])
    with pytest.raises(ConfigError, match=r"--tls-cert: .*over.pem ended on 20\d\d-.*Z"):
        Ends({**files, "node": tmp_path / "over.pem"})
    assert Ends({}).first() == ("", 0.0)


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-8-sig"])
def test_certificates_are_read_as_windows_saves_them_or_refused_by_that_name(tmp_path: Path, encoding: str) -> None:
    """Clients read an authority however it was saved. A node takes a byte order mark, and says of UTF-16 that it is that."""
    init(tmp_path, ["a"])
    ca, cert, key = (tmp_path / name for name in ("ca.pem", "a.pem", "a.key"))
    for file in (ca, cert, key):
        file.write_bytes(file.read_text().replace("\n", "\r\n").encode(encoding))
    assert len(trusting(ca).get_ca_certs()) == 1
    assert init(tmp_path, ["b"]), "the same authority signs again"
    if encoding == "utf-8-sig":
        assert Certificate(cert, key).context and Ends({"authority": ca}).at
        files = {"ca": str(ca), "certificate": str(cert), "key": str(key)}
        _native.Node(json.dumps({"node_id": "a", "data_dir": str(tmp_path / "data"), "tls": files}).encode())
        return
    with pytest.raises(ConfigError, match=r"--tls-cert: .*a\.pem is saved as UTF-16"):
        Certificate(cert, key)
    with pytest.raises(ConfigError, match=r"--tls-ca: .*ca\.pem is saved as UTF-16"):
        Ends({"authority": ca})


def test_an_authority_without_a_certificate_does_not_stand_for_those_of_the_system(tmp_path: Path) -> None:
    (tmp_path / "ca.pem").write_bytes(codecs.BOM_UTF16_LE)
    with pytest.raises(ConfigError, match="no certificates"):
        trusting(tmp_path / "ca.pem")

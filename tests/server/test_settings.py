"""Tests that a node rejects invalid settings at startup and never shows secrets."""

import errno
import logging
import socket
from pathlib import Path

import msgspec
import pytest

from taskquorum.errors import ConfigError
from taskquorum_server import main
from taskquorum_server.alerts.rules import Limits
from taskquorum_server.settings import startup
from taskquorum_server.settings.config import Address, load_config
from taskquorum_server.settings.secret_urls import SecretUrlFilter
from taskquorum_server.tools.certificates import init

TLS = {"tls_ca": "ca.pem", "tls_cert": "a.pem", "tls_key": "a.key"}


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("[alerts]\navailability = 99", "for 99% write availability = 0.99"),
        ('[alerts]\navailability = "99.9%"', "write availability = 0.999"),
        ("[alerts]\ndisk_free = 15", "write disk_free = 0.15"),
        ("[alerts]\nnode_failure_rate = 10", "write node_failure_rate = 0.1"),
        ("[alerts]\nopen_files = 65536", "a fraction between 0 and 1, got 65536"),
        ("[alerts]\ncertificate_days = 2592000", "between 0 and 3,650 days"),
        ('[alerts]\nclear_s = "5m"', "of seconds, without quotes or a unit"),
        ("[node]\nlease_ms = 4", "milliseconds, got 4"),
        ("[node]\nheartbeat_ms = 0.5", "a whole number of milliseconds"),
        ("[node]\nflush_dirty_ms = 30", "milliseconds, got 30"),
        ("[node]\nflush_log_bytes = 64", "bytes, got 64"),
        ("[node]\nverify_bytes_per_s = 0", "bytes per second, got 0"),
        ('[node]\ncache_bytes = "32MiB"', "a whole number of bytes"),
        ('[node]\ndata_dir = "/data"', "move it above the first table"),
        ('[cluster]\nhttp = "127.0.0.1:8081"', "move it above the first table"),
        ("\nsmall =\u00a0true", "non-breaking or invisible space"),
        ("\nnode_id = \u201ca\u201d", "curly quotes"),
        ("\ndata_dir = true", "a string in quotes"),
        ('\ncluster = ["node-1=127.0.0.1:5000"]', "a table [cluster]"),
        ('\nhttp = "http://127.0.0.1:8080"', "without a scheme"),
        ('\nallowed_hosts = ["*"]', "without a path or wildcard"),
        ('\njwt_issuer = "https://login.example.org"', "set --jwt-key too"),
        ('\njwt_key = "key.pem"', "requires --jwt-issuer"),
    ],
)
def test_a_wrong_value_is_refused_with_its_line_and_the_fix(tmp_path: Path, text: str, advice: str) -> None:
    (file := tmp_path / "node.toml").write_text(text, encoding="utf-8")
    with pytest.raises(ConfigError, match="line 2") as refused:
        load_config({}, {}, file)
    assert advice in str(refused.value)


@pytest.mark.parametrize("value", ["nan", "inf", "-1", "true"])
def test_alert_thresholds_reject_non_finite_negative_and_boolean_values(tmp_path: Path, value: str) -> None:
    for field in msgspec.structs.fields(Limits):
        (file := tmp_path / "node.toml").write_text(f"[alerts]\n{field.name} = {value}")
        with pytest.raises(ConfigError, match=field.name):
            load_config({}, {}, file)


def test_an_unknown_log_level_is_refused() -> None:
    with pytest.raises(ConfigError, match="debug, info, warning or error, got 'verbose'"):
        load_config({}, {"TASKQUORUM_LOG": "verbose"})


@pytest.mark.parametrize("node_id", ["1", "node.1", "-a", "a-", "a..b", "x" * 64])
def test_a_node_id_must_be_a_valid_host_name_with_mutual_tls(tmp_path: Path, node_id: str) -> None:
    cluster = {"cluster": f"{node_id}=127.0.0.1:1,b=127.0.0.1:2"}
    for own_id in (node_id, "b"):
        assert load_config({"node_id": own_id, **cluster}, {}).node_id == own_id
        with pytest.raises(ConfigError, match="not a valid host name"):
            load_config({"node_id": own_id, **cluster, **TLS}, {})
    with pytest.raises(ConfigError, match="not a valid host name"):
        init(tmp_path, [node_id])
    assert not list(tmp_path.iterdir())


def test_no_secret_is_among_the_settings_that_are_shown() -> None:
    url = "http://SECRET1:SECRET2@127.0.0.1:9/SECRET3?key=SECRET4"
    flags = {"alert_webhook": url, "otlp_endpoint": url, "alert_secret": "SECRET5", "admin_token": "SECRET6" * 5}
    config = load_config(flags, {})
    shown = startup.effective_settings(config)
    assert shown["alert_webhook"] == shown["otlp_endpoint"] == "http://127.0.0.1:9/***"
    assert "SECRET" not in f"{shown} {config!r}"
    for name in ("alert_webhook", "otlp_endpoint", "blob_bucket", "http", "allowed_hosts"):
        with pytest.raises(ConfigError) as refused:
            load_config({name: "http://SECRET1:SECRET2@127.0.0.1:99999"}, {})
        assert "SECRET" not in str(refused.value)


def test_a_library_that_logs_a_failed_url_shows_no_secret(caplog: pytest.LogCaptureFixture) -> None:
    caplog.handler.addFilter(secrets := SecretUrlFilter(["http://127.0.0.1:9/SECRET/", ""]))
    error = OSError("Max retries exceeded with url: /SECRET/v1/traces")
    logging.getLogger("opentelemetry.sdk").error("export to %s failed", "/SECRET/v1/traces", exc_info=error)
    caplog.handler.removeFilter(secrets)
    assert "SECRET" not in caplog.text and "Max retries exceeded with url: /***/v1/traces" in caplog.text


def test_containers_listen_on_both_families_and_fall_back_to_ipv4(monkeypatch: pytest.MonkeyPatch) -> None:
    environ = {"NODE_ID": "a", "CLUSTER_NODES": "a,b", "TASKQUORUM_INSECURE": "1"}
    with main._bind(Address("::", 0)) as listener:
        socket.create_connection(("127.0.0.1", listener.getsockname()[1]), 10).close()

    class WithoutIpv6(socket.socket):
        def __init__(self, family: int = socket.AF_INET, *more: int) -> None:
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family, *more)

    monkeypatch.setattr(socket, "socket", WithoutIpv6)
    assert load_config({}, environ).raft.host == "0.0.0.0"
    with main._bind(Address("::", 0)) as listener:
        assert listener.family == socket.AF_INET

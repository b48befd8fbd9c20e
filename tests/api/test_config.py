"""Tests the precedence of flags, environment variables and the config file, and the rejection of invalid settings."""

import json
import re
from dataclasses import replace
from pathlib import Path

import pytest

from taskquorum.errors import ConfigError
from taskquorum_server import _native
from taskquorum_server.settings.config import load_config

DOCS = Path(__file__).parents[2] / "docs"


def test_the_defaults_are_a_cluster_of_one_on_loopback() -> None:
    config = load_config({}, {})
    assert (config.node_id, str(config.http), str(config.raft), config.cluster) == (
        "node-1",
        "127.0.0.1:8080",
        "127.0.0.1:5000",
        {},
    )
    assert json.loads(config.to_native("127.0.0.1:8080")) == {
        "node_id": "node-1",
        "data_dir": "node-1-data",
        "role": "voter",
        "raft_listen": "127.0.0.1:5000",
        "raft_advertise": "",
        "http_address": "127.0.0.1:8080",
        "has_bucket": False,
        "disk_bytes": 0,
        "cluster": [],
        "snapshot_rate_mib": 32,
        "access": {"demands": None, "has_access_control": False, "secrets": []},
    }


def test_flags_override_the_environment_which_overrides_the_file(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text('node_id = "f"\nhttp = "127.0.0.1:1"\nraft = "127.0.0.1:2"\n[node]\ninbox_max = 128\n')
    environ = {"TASKQUORUM_NODE_ID": "e", "TASKQUORUM_HTTP": "127.0.0.1:3"}
    config = load_config({"node_id": "g"}, environ, file)
    assert (config.node_id, config.http.port, config.raft.port) == ("g", 3, 2)
    assert json.loads(config.to_native("x"))["inbox_max"] == 128


def test_the_snapshot_rate_follows_the_usual_precedence_and_is_validated(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text("snapshot_rate_mib = 8\n")
    rates = [
        load_config(flags, environ, file).snapshot_rate_mib
        for flags, environ in (({}, {}), ({}, {"TASKQUORUM_SNAPSHOT_RATE_MIB": "16"}), ({"snapshot_rate_mib": "64"}, {}))
    ]
    assert rates == [8, 16, 64]
    for bad in ("0", "x", "-1", "100001"):
        with pytest.raises(ConfigError, match="--snapshot-rate-mib"):
            load_config({"snapshot_rate_mib": bad}, {})


def test_node_id_cluster_nodes_and_raft_port_are_read_from_the_environment() -> None:
    environ = {
        "NODE_ID": "node-2", "CLUSTER_NODES": "node-1,node-2,node-3", "RAFT_PORT": "5100", "TASKQUORUM_INSECURE": "1",
    }  # fmt: skip
    config = load_config({}, environ)
    assert config.node_id == "node-2"
    assert config.cluster == {"node-1": "node-1:5100", "node-2": "node-2:5100", "node-3": "node-3:5100"}
    assert str(config.raft) in ("[::]:5100", "0.0.0.0:5100") and config.raft_advertise == "node-2:5100"


def test_a_stateful_set_finds_its_peers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("socket.getfqdn", lambda: "tq-1.tq.default.svc")
    config = load_config({}, {"CLUSTER_SIZE": "3", "TASKQUORUM_INSECURE": "1"})
    assert config.node_id == "tq-1"
    assert config.cluster["tq-0"] == "tq-0.tq.default.svc:5000"
    monkeypatch.setattr("socket.getfqdn", lambda: "tq-3.tq.default.svc")
    later = load_config({}, {"CLUSTER_SIZE": "3", "TASKQUORUM_INSECURE": "1"})
    assert list(later.cluster) == ["tq-0", "tq-1", "tq-2", "tq-3"], "expected the initial members and the added pod"
    monkeypatch.setattr("socket.getfqdn", lambda: "laptop")
    with pytest.raises(ConfigError, match="CLUSTER_SIZE"):
        load_config({}, {"CLUSTER_SIZE": "3"})


@pytest.mark.parametrize(
    ("flags", "named"),
    [
        ({"http": "0.0.0.0:8080"}, "--http"),
        ({"raft": "192.168.1.1:5000"}, "--raft"),
        ({"http": "8080"}, "--http"),
        ({"http": "127.0.0.1:99999"}, "--http"),
        ({"node_id": "a b"}, "--node-id"),
        ({"cluster": "a"}, "--cluster"),
        ({"cluster": "a=127.0.0.1:1,a=127.0.0.1:2"}, "--cluster"),
        ({"cluster": "a=127.0.0.1:1,b=127.0.0.1:1"}, "--cluster"),
        ({"cluster": "a=127.0.0.1:1"}, "--cluster"),
        ({"cluster": "node-1=127.0.0.1:0"}, "--cluster"),
        ({"http": "127.0.0.1:5000"}, "--raft"),
        ({"insecure": "perhaps"}, "--insecure"),
    ],
)
def test_an_invalid_setting_is_rejected_with_its_flag(flags: dict[str, str], named: str) -> None:
    with pytest.raises(ConfigError, match=named):
        load_config(flags, {})


def test_insecure_allows_listening_beyond_loopback() -> None:
    assert load_config({"http": "0.0.0.0:8080", "insecure": "True"}, {}).insecure
    assert load_config({"http": "[::1]:8080"}, {}).http.host == "::1"


def test_an_admin_token_allows_listening_beyond_loopback_and_is_hidden_from_repr(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("s3cret" * 6 + "\n")
    config = load_config({"http": "0.0.0.0:8080", "admin_token_file": str(tmp_path / "token")}, {})
    assert (config.access, config.admin_token, "s3cret" in repr(config)) == ("tokens", "s3cret" * 6, False)
    assert load_config({"http": "0.0.0.0:8080"}, {"TASKQUORUM_ADMIN_TOKEN": "x" * 32}).access == "tokens"
    assert load_config({"http": "0.0.0.0:8080", "insecure": "1"}, {}).access == "insecure"
    for flags in ({"admin_token": "short"}, {"admin_token": "with space" * 4}, {"admin_token_file": str(tmp_path / "none")}):
        with pytest.raises(ConfigError, match="--admin-token-file"):
            load_config(flags, {})
    for files in ({"tls_cert": "a.pem"}, {"tls_ca": "ca.pem"}):
        with pytest.raises(ConfigError, match="--tls-key"):
            load_config(files, {})


def test_an_unreadable_or_invalid_config_file_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    with pytest.raises(ConfigError, match="cannot be read"):
        load_config({}, {}, file)
    file.write_text("=")
    with pytest.raises(ConfigError, match="not valid TOML"):
        load_config({}, {}, file)
    file.write_text("nodeid = 1")
    with pytest.raises(ConfigError, match="nodeid"):
        load_config({}, {}, file)


def test_an_invalid_setting_in_the_file_is_reported_with_its_line(tmp_path: Path) -> None:
    """This includes [node] settings that Rust validates: a wrong type, an unknown name or a value out of range."""
    file = tmp_path / "node.toml"
    for line, told in (
        ('lease_ms = "x"', "lease_ms must be a whole number"),
        ("leas_ms = 1", "leas_ms"),
        ("inbox_max = 5", "inbox_max: must be between .*, got 5"),
    ):
        file.write_text(f'node_id = "a"\n\n[node]\n# of agents\n{line}\n')
        with pytest.raises(ConfigError, match=rf"node.toml, line 5: \[node\] .*{told}"):
            load_config({}, {"TASKQUORUM_CONFIG": str(file)})
    file.write_text('http = "8080"\n')
    with pytest.raises(ConfigError, match=r"line 1: --http: '8080' is not HOST:PORT"):
        load_config({}, {}, file)
    assert load_config({"http": "127.0.0.1:1"}, {}, file).http.port == 1


def test_logging_alerting_and_tracing_settings_are_loaded_and_validated(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text('log_format = "json"\nalert_webhook = "https://x/y"\n[alerts]\navailability = 0.9\n')
    config = load_config({}, {"TASKQUORUM_ALERT_SECRET": "s3cret", "TASKQUORUM_OTLP_ENDPOINT": "http://c:4318"}, file)
    assert (config.log_format, config.alert_webhook, config.otlp_endpoint) == ("json", "https://x/y", "http://c:4318")
    assert config.ready_as_json and config.alerts.availability == 0.9 and config.alerts.clear_s == 30
    assert config.alert_secret == "s3cret" and "s3cret" not in repr(config)
    for flags, named in (
        ({"alert_webhook": "https://x"}, "--alert-secret"),
        ({"alert_webhook": "x", "alert_secret": "s"}, "--alert-webhook"),
        ({"otlp_endpoint": "localhost:4318"}, "--otlp-endpoint"),
        ({"log_format": "xml"}, "--log-format"),
    ):
        with pytest.raises(ConfigError, match=named):
            load_config(flags, {})


def test_the_examples_of_the_configuration_page_are_accepted(tmp_path: Path) -> None:
    page = (DOCS / "reference" / "configuration.md").read_text().replace("/etc/taskquorum", str(tmp_path))
    (tmp_path / "admin-token").write_text("x" * 32)
    found = []
    for number, example in enumerate(re.findall(r"^```toml\n(.*?)^```", page, re.M | re.S)):
        file = tmp_path / f"{number}.toml"
        file.write_text(example)
        found.append(load_config({"data_dir": str(tmp_path / str(number)), "raft": "127.0.0.1:0"}, {}, file))
        _native.Node(found[-1].to_native("127.0.0.1:1"))
    whole, distant = found
    assert (whole.access, len(whole.cluster), whole.alerts.disk_free, distant.node["lease_ms"]) == ("tokens", 3, 0.2, 5_000)
    contradicting = replace(distant, node={**distant.node, "self_fence_ms": 5_000})
    with pytest.raises(_native.NativeError, match="two agents could run the same task"):
        _native.Node(contradicting.to_native("127.0.0.1:1"))

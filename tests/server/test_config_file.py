"""Tests reading a node's configuration: file encodings, misspelled names, and the line numbers in error messages."""

import json
from pathlib import Path

import pytest

from taskquorum.errors import ConfigError
from taskquorum_server.alerts.rules import limits_from
from taskquorum_server.settings import environment
from taskquorum_server.settings.config_file import ConfigFile, member_at

TEXT = 'node_id = "a"\r\n\r\n[node]\r\ntick_ms = 20\r\nlease_ms = "long"\r\n[alerts]\r\navailability = "much"\r\n'
NAMES, TABLES = ("node_id", "node", "alerts", "cluster"), ("node", "alerts")


@pytest.mark.parametrize(
    "data",
    [
        TEXT.replace("\r", "").encode(),
        *(TEXT.encode(name) for name in ("utf-8", "utf-8-sig", "utf-16")),
        f"\ufeff{TEXT}".encode("utf-16-be"),
    ],
)
def test_all_common_encodings_and_line_endings_are_read(tmp_path: Path, data: bytes) -> None:
    (tmp_path / "node.toml").write_bytes(data)
    file = ConfigFile(tmp_path / "node.toml", NAMES, TABLES)
    assert file.settings["node"] == {"tick_ms": 20, "lease_ms": "long"}
    assert [file.line_of(*place) for place in (("", "node_id"), ("node", "lease_ms"), ("node", "node_id"))] == [1, 5, None]


def test_an_error_names_its_line(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text(TEXT)
    file = ConfigFile(tmp_path / "node.toml", NAMES, TABLES)
    with pytest.raises(ConfigError, match=r"node.toml, line 7: \[alerts\] .*availability"):
        limits_from(file.settings["alerts"], file.error_at)
    for text, told in (("clustr = 1", r"clustr \(cluster\?\)"), ("node = 3", r"line 1: node must be a table.*\[node\]")):
        (tmp_path / "node.toml").write_text(text)
        with pytest.raises(ConfigError, match=told):
            ConfigFile(tmp_path / "node.toml", NAMES, TABLES)


def test_a_json_error_column_is_mapped_to_its_field() -> None:
    fields = {"node_id": "ä", "tick_ms": "x", "lease_ms": {"a": [1, 2]}}
    text = json.dumps(fields)
    for value, name in (('"x"', "tick_ms"), ("2]}", "lease_ms"), ("e4", "node_id")):
        column = text.index(value) + len(value)
        assert member_at(fields, f"config: wrong type at line 1 column {column}") == (name, f"{name}: wrong type")
    assert member_at(fields, "lease_ms: too short") == ("lease_ms", "lease_ms: too short")


def test_misspelled_variables_are_found_and_those_of_kubernetes_are_left_alone() -> None:
    environ = {
        "TASKQUORUM_CLUSTER": "a=1", "TASKQUORUM_TOKEN": "x", "PATH": "/bin", "CLUSTER_NODES": "a",
        "TASKQUORUM_PORT": "tcp://10.0.0.1:8080", "TASKQUORUM_SERVICE_HOST": "10.0.0.1", "TASKQUORUM_SERVICE_PORT_HTTP": "8080",
        "TASKQUORUM_PORT_8080_TCP_ADDR": "10.0.0.1", "TASKQUORUM_API_PORT_8080_TCP": "tcp://10.0.0.1:8080",
    }  # fmt: skip
    assert environment.unknown_variables(environ, NAMES) == {}
    wrong = {"TASKQUORUM_CLUSTR": "a", "taskquorum_node_id": "a", "TASKQOURUM_CLUSTER": "a", "TASKQUORUM_XYZ": "1"}
    assert environment.unknown_variables(environ | wrong, NAMES) == {
        "TASKQUORUM_CLUSTR": "TASKQUORUM_CLUSTER",
        "taskquorum_node_id": "TASKQUORUM_NODE_ID",
        "TASKQOURUM_CLUSTER": "TASKQUORUM_CLUSTER",
        "TASKQUORUM_XYZ": "",
    }

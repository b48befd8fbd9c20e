"""Tests how the limit on open files is divided between client connections and the node's own files."""

from pathlib import Path

import pytest

from taskquorum_server.main import _fit_file_limit
from taskquorum_server.process.file_limits import OWN_FILES, TABLES_MIN, allocate
from taskquorum_server.settings.config import load_config


@pytest.mark.parametrize(
    ("limit", "connections", "tables"),
    [(1 << 20, 10_000, 256), (4_096, 3_096, 256), (1_024, 256, 256), (256, 64, 46), (64, 16, TABLES_MIN)],
)
def test_clients_get_the_files_that_the_node_does_not_need(limit: int, connections: int, tables: int) -> None:
    shared = allocate(limit, 10_000)
    assert shared == (connections, tables)
    assert limit - shared.connections >= min(OWN_FILES, limit * 3 // 4)


def test_the_per_address_limit_and_idle_timeout_can_be_raised_for_a_proxy(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text("[node]\nconnections_per_address_max = 9000\nidle_connection_s = 620\n")
    for file, expected in ((tmp_path / "node.toml", (30_000, 9_000, 620)), (None, (30_000, 22_500, 75))):
        _, limits, _ = _fit_file_limit(load_config({"data_dir": str(tmp_path)}, {}, file), 1 << 20)
        assert (limits.connections_max, limits.connections_per_address_max, limits.idle_s) == expected


@pytest.mark.parametrize("files", [256, 1_024, 4_096, 16_384, 20_000, 65_536])
def test_streams_leave_room_for_requests_and_for_other_tenants(files: int) -> None:
    _, limits, streams = _fit_file_limit(load_config({}, {}), files)
    assert 0 < streams.tenant < streams.node < min(limits.connections_max, limits.connections_per_address_max)
    assert limits.connections_max >= allocate(files, 10_000).connections


@pytest.mark.parametrize("files", [20_000, 65_536])
def test_a_tenant_gets_ten_thousand_streams_and_relays_have_files_of_their_own(files: int) -> None:
    _, limits, streams = _fit_file_limit(load_config({}, {}), files)
    assert streams.tenant == 10_000
    assert limits.connections_max + streams.relayed + OWN_FILES <= files
    assert limits.connections_per_address_max < limits.connections_max

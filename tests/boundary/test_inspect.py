"""Tests `taskquorum inspect` on data directories written by earlier releases."""

import fcntl
import json
from pathlib import Path

import pytest

from taskquorum_server.cli.inspect import CannotInspect, read
from tests.support.archives import unpack

GOLDEN = Path(__file__).resolve().parents[1] / "golden"
RELEASES = sorted(path.parent for path in GOLDEN.glob("*/expected.json"))


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def release(request: pytest.FixtureRequest) -> Path:
    return request.param


@pytest.fixture(params=["clean", "killed"])
def data_dir(request: pytest.FixtureRequest, release: Path, tmp_path: Path) -> Path:
    unpack(release / f"{request.param}.tar.gz", tmp_path)
    return tmp_path / "node-1"


def test_inspect_reads_a_stopped_nodes_files_without_changing_them(data_dir: Path, release: Path) -> None:
    before = {path: path.stat().st_mtime_ns for path in data_dir.rglob("*")}
    found = read(data_dir, 1_000)
    assert {path: path.stat().st_mtime_ns for path in data_dir.rglob("*")} == before
    assert found["identity"]["node_id"] == "node-1"
    entries = found["log"]["entries"]
    assert entries[-1]["index"] == found["log"]["last_index"] >= found["log"]["commit"] - 1
    assert entries[0]["index"] == found["log"]["first_index"]
    assert {entry["kind"] for entry in entries} <= {"normal", "no-op", "configuration"}
    state = found["state"]
    assert state["applied_index"] >= found["log"]["base_index"] and state["voters"] == [found["identity"]["raft_id"]]
    assert sum(state["tasks_by_status"].values()) <= state["rows"]["task"]


def test_inspect_names_the_commands_in_the_log(release: Path, tmp_path: Path) -> None:
    unpack(release / "killed.tar.gz", tmp_path)
    names = {name for entry in read(tmp_path / "node-1", 1_000)["log"]["entries"] for name in entry["commands"]}
    assert {"submit", "assign", "start", "complete", "put_key", "open_session"} <= names
    expected = json.loads((release / "expected.json").read_text())["killed"]
    assert ("acquire_lock" in names) == ("locks" in expected or release.name != "v0.1.0")


def test_a_directory_in_use_is_refused(data_dir: Path) -> None:
    with (data_dir / "LOCK").open("ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        with pytest.raises(CannotInspect, match="use"):
            read(data_dir, 10)


def test_a_directory_without_node_data_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(CannotInspect, match="not the data directory"):
        read(tmp_path, 10)

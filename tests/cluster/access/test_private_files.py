"""Tests that other users of the machine cannot read data directories, backups and exports."""

import os
import signal
import stat
import subprocess
import sys

import pytest

from taskquorum import Client, Task
from taskquorum_server.process.private_data import tighten
from tests.support.cluster import Cluster

pytestmark = pytest.mark.cluster


@pytest.fixture(autouse=True)
def open_umask():
    previous = os.umask(0)
    yield
    os.umask(previous)


def mode(path):
    return stat.S_IMODE(path.stat().st_mode) & 0o777


def not_private(directory):
    """Call it only while no node runs in the directory, because a node deletes files."""
    paths = [directory, *directory.rglob("*")]
    return {path: oct(mode(path)) for path in paths if mode(path) != (0o700 if path.is_dir() else 0o600)}


def run(*arguments):
    command = [sys.executable, "-m", "taskquorum", *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_a_data_directory_is_private_and_an_open_one_is_tightened_at_start():
    with Cluster(1, settings="small = true\n") as cluster, Client(cluster.servers) as client:
        node, directory = cluster.leader(), cluster.data["node-1"]
        blob = client.upload_blob(b"private")
        node.kill(signal.SIGTERM)
        assert any(path.is_file() for path in (directory / "blobs").rglob("*"))
        assert not_private(directory) == {}

        for path in (directory, *directory.rglob("*")):
            path.chmod(0o755 if path.is_dir() else 0o644)
        cluster.restart(node)
        assert client.read_blob(blob) == b"private"
        node.kill(signal.SIGTERM)
        assert not_private(directory) == {}


def test_backups_restored_directories_and_histories_are_private(tmp_path):
    backup, history = tmp_path / "state.tqb", tmp_path / "history.json"
    history.write_text("an earlier export")
    with Cluster(1, settings="small = true\n") as cluster, Client(cluster.servers) as client:
        task = client.submit(Task("echo", {"file": client.upload_blob(b"private")}))
        run("backup", backup, "--server", cluster.servers)
        run("history", task.id, "--output", history, "--server", cluster.servers)
        assert task.id in run("history", task.id, "--output", "/dev/stdout", "--server", cluster.servers)
    assert (mode(backup), mode(history)) == (0o600, 0o600)
    (tmp_path / "existing").mkdir()
    for name in ("new", "existing"):
        run("restore", backup, "--data-dir", tmp_path / name)
        assert not_private(tmp_path / name) == {}


@pytest.mark.skipif(os.geteuid() != 0 or sys.platform != "linux", reason="needs root on Linux to give a directory away")
def test_a_node_starts_on_a_volume_that_it_can_write_only_through_its_group():
    """The volume is set up as Kubernetes does for `fsGroup`, and the node has no capabilities."""
    cluster = Cluster(1, settings="small = true\n")
    node, volume = cluster.nodes["node-1"], cluster.data["node-1"]
    node.command[:0] = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"]
    for path, rights in ((volume, 0o2770), (volume / "lost+found", 0o700)):
        path.mkdir()
        os.chown(path, 10001, os.getegid())
        path.chmod(rights)
    with cluster:
        node.kill(signal.SIGTERM)
        assert not_private(volume) == {volume: "0o770"}
        assert "cannot make" not in node.log.read_text()


def test_files_that_are_not_the_nodes_keep_their_modes(tmp_path):
    unrelated, shared, data = tmp_path / "unrelated", tmp_path / "shared", tmp_path / "data"
    for directory in (unrelated, shared, data):
        directory.mkdir()
        (directory / "notes.txt").touch()
    shared.chmod(0o1777)
    (shared / "identity").touch()
    (data / "blobs").symlink_to(unrelated)
    for directory in (unrelated, shared, data):
        tighten(directory)
        assert mode(directory / "notes.txt") == 0o666
    assert [mode(path) for path in (unrelated, shared, shared / "identity", data)] == [0o777, 0o777, 0o600, 0o700]
    assert mode(unrelated / "notes.txt") == 0o666

"""Backups of a cluster with a damaged blob, and restores into a volume or after an interruption."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from taskquorum import Blob, Client, GoneError
from taskquorum_server.tools.backup import BackupFailedError, restore_backup
from tests.support.blobs import files
from tests.support.cluster import Cluster

pytestmark = pytest.mark.cluster

COMMAND = [sys.executable, "-m", "taskquorum"]


def run(*line: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(list(map(str, line)), capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture(scope="module")
def backed_up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, Blob, subprocess.CompletedProcess[str]]]:
    """Yields a backup that was taken right after the only copy of a blob was damaged."""
    file = tmp_path_factory.mktemp("backup") / "state.tqb"
    with Cluster(1) as cluster, Client(cluster.servers) as client:
        client.kv_put("sound", client.upload_blob(b"sound"))
        client.kv_put("damaged", damaged := client.upload_blob(os.urandom(2 << 20)))
        files(cluster, cluster.leader())[damaged.sha256].write_bytes(bytes(2 << 20))
        done = run(*COMMAND, "backup", file, "--server", cluster.servers)
    yield file, damaged, done


def test_the_first_backup_after_damage_names_the_missing_blob(backed_up) -> None:
    _, damaged, done = backed_up
    assert done.returncode == 1 and "incomplete" in done.stderr and damaged.sha256 in done.stderr, done.stderr


def test_a_backup_can_be_restored_into_a_mount_point(backed_up, tmp_path: Path) -> None:
    file, damaged, _ = backed_up
    script = 'mount -t tmpfs none "$0" && mkdir "$0/lost+found" && "$@" && ls "$0"'
    on_volume = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, tmp_path]
    if not shutil.which("unshare") or run(*on_volume, "true").returncode:
        pytest.skip("this user cannot mount a tmpfs in a namespace")
    done = run(*on_volume, *COMMAND, "restore", file, "--data-dir", tmp_path)
    assert done.returncode == 0 and damaged.sha256 in done.stderr, done.stderr
    assert done.stdout.split()[-3:] == ["blobs", "lost+found", "seed"]


def test_no_node_starts_after_an_interrupted_restore_until_it_is_repeated(backed_up) -> None:
    file, damaged, _ = backed_up
    cluster = Cluster(1)
    node, folder = cluster.nodes["node-1"], cluster.data["node-1"]
    try:
        (folder / "lost+found").mkdir(parents=True)
        restore_backup(file, folder, "node-1")
        with pytest.raises(BackupFailedError, match="not empty"):
            restore_backup(file, folder, "node-1")
        # Recreate the state that a crash between the two final renames of a restore would leave behind.
        (folder / "restoring").mkdir()
        (folder / "seed").rename(folder / "restoring" / "seed")
        node.start()
        assert node.wait_ended(60) != 0 and "run `taskquorum restore` again" in node.log_tail()
        restore_backup(file, folder, "node-1")
        cluster.start()
        with Client(cluster.servers) as client:
            assert client.read_blob(client.kv_get("sound").value) == b"sound"
            with pytest.raises(GoneError):
                client.read_blob(damaged)
    finally:
        cluster.stop()

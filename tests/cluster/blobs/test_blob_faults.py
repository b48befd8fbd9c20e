"""Tests blobs under faults (killed nodes, lost disks, damaged files), and their deletion, backup and use through observers."""

import asyncio
import contextlib
import hashlib
import http.client
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from bench.observers import observer_node
from taskquorum import Blob, Client, GoneError, ServerUnreachableError, Task
from taskquorum_server.tools.backup import BackupFailedError, restore_backup, save_backup, verify_backup
from tests.support.blobs import files, forget_the_past, listed, replace, skip_hours, wait_copied
from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

MIB = 1 << 20


@pytest.fixture(autouse=True)
def time_can_be_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TASKQUORUM_ALLOW_SKIP_TIME", "1")


def stored(cluster: Cluster, *sizes: int) -> dict[Blob, bytes]:
    """Uploads random blobs of the given sizes and stores a key that refers to each, so that they are not deleted."""
    with Client(cluster.servers) as client:
        blobs = {client.upload_blob(content): content for content in map(os.urandom, sizes)}
        for blob in blobs:
            client.kv_put(blob.sha256, blob)
    return blobs


def assert_served(node: Node, blobs: dict[Blob, bytes]) -> None:
    with Client(node.url) as client:
        assert all(client.read_blob(client.kv_get(blob.sha256).value) == content for blob, content in blobs.items())


def has_sound_files(cluster: Cluster, node: Node, blobs: dict[Blob, bytes]) -> bool:
    found = files(cluster, node)
    try:
        return all(blob.sha256 in found and found[blob.sha256].read_bytes() == content for blob, content in blobs.items())
    except FileNotFoundError:  # The node moved a damaged file aside after it was listed.
        return False


def has_bytes(folder: Path) -> bool:
    try:
        return any(path.stat().st_size for path in folder.iterdir())
    except FileNotFoundError:  # The download ended and renamed its file after it was listed.
        return True


def flip(path: Path) -> None:
    with path.open("r+b") as file:
        first = file.read(1)
        file.seek(0)
        file.write(bytes([first[0] ^ 1]))


def delete_all_copies(cluster: Cluster, blob: Blob) -> None:
    """Deletes every node's copy at the same instant, by turning the copies into links to one file and deleting that file.

    If they were deleted one by one, a node could notice its loss and fetch a copy that is still there.
    """
    copies = [files(cluster, node)[blob.sha256] for node in cluster.alive]
    target, link = cluster.directory / "only-copy", cluster.directory / "link"
    target.write_bytes(copies[0].read_bytes())
    for copy in copies:
        link.symlink_to(target)
        link.replace(copy)
    target.unlink()


@pytest.mark.slow
def test_blobs_survive_replacing_every_node_in_turn(cluster: Cluster) -> None:
    blobs = stored(cluster, 0, 100, *[9 * MIB] * 4)
    for node in cluster.nodes.values():
        replace(cluster, node)
        assert has_sound_files(cluster, node, blobs), "a node must have all blobs before it becomes a voter"
    for node in cluster.nodes.values():
        assert_served(node, blobs)
        assert node.call("GET", "/cluster/status").body["blobs"] == {"count": 6, "bytes": 36 * MIB + 100, "missing": 0}


@pytest.mark.slow
def test_a_node_that_catches_up_from_a_snapshot_gets_the_current_blobs() -> None:
    cluster = Cluster(3, timers=QUICK_ELECTIONS)
    cluster.configure("[node]\nkeep_entries = 10\nflush_log_bytes = 65536\nflush_dirty_ms = 100\n")
    with cluster, Client(cluster.servers) as client:
        wait_copied(cluster, unused := client.upload_blob(b"nothing refers to it"))
        away = cluster.follower()
        away.kill()
        blobs, leader = stored(cluster, 5 * MIB, 7), cluster.leader()
        skip_hours(leader, 25)
        until(lambda: unused.sha256 not in listed(leader), "the unreferenced blob is deleted")
        behind = leader.call("GET", "/cluster/status").body["last_index"]
        until(
            lambda: client.kv_put("filler", "x" * 20_000) and leader.call("GET", "/cluster/status").body["base_index"] > behind,
            "cut",
        )
        cluster.restart(away)
        assert_served(away, blobs)
        until(
            lambda: has_sound_files(cluster, away, blobs) and unused.sha256 not in files(cluster, away),
            "the node has the current blob files",
        )


def test_uploads_and_downloads_continue_after_their_node_is_killed(cluster: Cluster, tmp_path: Path) -> None:
    content, leader = os.urandom(64 * MIB), cluster.leader()
    with (
        Client([leader.url, *(node.url for node in cluster.alive if node is not leader)]) as client,
        ThreadPoolExecutor() as pool,
    ):
        uploading = pool.submit(client.upload_blob, content)
        until(
            lambda: uploading.done() or any((cluster.data[leader.name] / "blobs/incoming").glob("*")), "a part has been uploaded"
        )
        leader.kill()
        blob = uploading.result(60)
        cluster.restart(leader)
        wait_copied(cluster, blob)
        assert not any((cluster.data[leader.name] / "blobs/incoming").iterdir())
        downloading = pool.submit(client.download_blob, blob, tmp_path / "out")
        until(lambda: downloading.done() or has_bytes(tmp_path), "the first bytes have been downloaded")
        next(node for node in cluster.alive if node.url == client.aio.link.server).kill()
        downloading.result(60)
    assert (tmp_path / "out").read_bytes() == content


def test_an_upload_is_not_acknowledged_with_only_one_copy(cluster: Cluster) -> None:
    """While neither follower can write files, the upload is not acknowledged. It succeeds as soon as one follower can."""
    leader = cluster.leader()
    obstacles = [cluster.data[node.name] / "blobs" for node in cluster.alive if node is not leader]
    for obstacle in obstacles:
        obstacle.write_text("no folder")

    def is_copying_after_an_upload() -> bool:
        """Tries an upload. On a slow machine the client can time out before the leader has stored its own copy."""
        with Client(leader.url, timeout_s=1) as client, pytest.raises(ServerUnreachableError):
            client.upload_blob(b"alone")
        return any(blob["status"] != "uploading" for blob in listed(leader).values())

    until(is_copying_after_an_upload, "the leader has its copy")
    (shown,) = listed(leader).values()
    assert (shown["status"], [copy["node_id"] for copy in shown["copies"]]) == ("copying", [leader.name])
    obstacles[0].unlink()
    with Client(cluster.servers) as client:
        blob = client.upload_blob(b"alone")
        lacking = next(node for node in cluster.alive if cluster.data[node.name] == obstacles[1].parent)
        assert lacking.call("GET", f"/blobs/{blob.sha256}").raw == b"alone", "a node without a copy must relay the blob"
        assert b"\ntaskquorum_blobs_missing 1.0" in lacking.call("GET", "/metrics").raw


@pytest.mark.slow
def test_damaged_files_are_never_served_and_are_replaced(cluster: Cluster) -> None:
    blobs = stored(cluster, 100, 9 * MIB, 50, 60)
    wait_copied(cluster, *blobs)
    node = cluster.follower()
    small, big, unread, gone = (files(cluster, node)[blob.sha256] for blob in blobs)
    for path in (small, big, unread):
        flip(path)
    gone.unlink()
    assert node.call("GET", f"/blobs/{small.name[:64]}").body["code"] == "blob_unavailable"
    assert_served(node, {blob: content for blob, content in blobs.items() if blob.size == 9 * MIB})
    assert cluster.leader().call("POST", "/cluster/verify", timeout_s=30).status == 200
    until(lambda: has_sound_files(cluster, node, blobs), "the node has fetched the damaged blobs again")
    assert {path.name for path in (small.parent / "damaged").iterdir()} == {small.name, big.name, unread.name}


def test_verify_fails_while_a_blob_is_damaged_or_lost(cluster: Cluster) -> None:
    ((blob, content),) = stored(cluster, 100).items()
    wait_copied(cluster, blob)
    follower = cluster.follower()
    with Client(cluster.leader().url) as client:
        assert client.verify()["agrees"]
        flip(files(cluster, follower)[blob.sha256])
        result = client.verify()
        assert not result["agrees"] and not result["complete"]
        assert [node["node_id"] for node in result["nodes"] if "damaged" in (node["error"] or "")] == [follower.name]
        until(lambda: has_sound_files(cluster, follower, {blob: content}), "the node has fetched the blob again")
        assert client.verify()["agrees"]

        wait_copied(cluster, blob)
        delete_all_copies(cluster, blob)
        assert not client.verify()["agrees"]
        until(lambda: listed(cluster.leader())[blob.sha256]["status"] == "lost", "the blob is lost")
        result = client.verify()
        assert not result["agrees"] and any("blobs are lost" in (node["error"] or "") for node in result["nodes"])


@pytest.mark.slow
def test_a_verification_that_is_requested_during_another_checks_every_file(cluster: Cluster) -> None:
    blobs = stored(cluster, 100, 100)
    wait_copied(cluster, *blobs)
    node = cluster.leader()
    first, last = sorted(files(cluster, node).values())
    only_first = {blob: content for blob, content in blobs.items() if first.name.startswith(blob.sha256)}
    # Replace the last file with a named pipe, so that the first verification hangs there. Opening a pipe for reading blocks until
    # it has a writer.
    os.mkfifo(pipe := cluster.directory / "pipe")
    pipe.replace(last)
    flip(first)
    assert not node.call("POST", "/cluster/verify", {"timeout_ms": 3_000}, timeout_s=30).body["complete"]
    until(lambda: has_sound_files(cluster, node, only_first), "the first file is repaired")
    wait_copied(cluster, *blobs)
    flip(first)
    assert not node.call("POST", "/cluster/verify", {"timeout_ms": 3_000}, timeout_s=30).body["complete"]
    with last.open("wb"):
        until(lambda: has_sound_files(cluster, node, only_first), "the first file is repaired again")


@pytest.mark.slow
def test_a_blob_without_a_copy_is_lost_until_it_is_uploaded_again(cluster: Cluster, tmp_path: Path) -> None:
    ((blob, content),) = stored(cluster, 100).items()
    wait_copied(cluster, blob)
    delete_all_copies(cluster, blob)
    assert cluster.leader().call("POST", "/cluster/verify", timeout_s=30).status == 200
    until(lambda: listed(cluster.leader())[blob.sha256]["status"] == "lost", "every node has reported its copy as missing")
    replace(cluster, cluster.follower())
    assert "blobs" not in asyncio.run(save_backup(cluster.servers, tmp_path / "state.tqb")), (
        "a lost blob must not prevent a backup"
    )
    with Client(cluster.servers) as client:
        with pytest.raises(GoneError, match="blob_lost"):
            client.read_blob(blob)
        assert client.upload_blob(content) == blob
    assert_served(cluster.follower(), {blob: content})


def test_a_blob_is_deleted_when_nothing_refers_to_it(cluster: Cluster) -> None:
    leader = cluster.leader()
    with Client(cluster.servers) as client:
        by_key, by_past, by_task, by_ended, never = blobs = [client.upload_blob(bytes([n])) for n in range(5)]
        wait_copied(cluster, *blobs)
        client.kv_put("kept", by_past)
        client.kv_put("kept", by_key)
        client.submit(Task("none", by_task))
        client.cancel(client.submit(Task("none", by_ended)).id)
        skip_hours(leader, 23)
        client.kv_put("later", 1)
        assert len(listed(leader)) == 5
        skip_hours(leader, 2)
        until(lambda: never.sha256 not in listed(leader), "a blob that was never referenced is deleted after a day")
        forget_the_past(leader)
        unused = (by_past.sha256, by_ended.sha256)
        until(lambda: not any(listed(leader)[sha256]["references"] for sha256 in unused), "retention has deleted their rows", 90)
        assert client.read_blob(by_past) == bytes([1]), "a blob stays readable for an hour after its last reference is gone"
        skip_hours(leader, 1)
        left = {by_key.sha256, by_task.sha256}
        until(lambda: all(set(files(cluster, node)) == left for node in cluster.alive), "the files are deleted")
        assert set(listed(leader)) == left and client.read_blob(client.upload_blob(bytes([1]))) == bytes([1])


@pytest.mark.slow
def test_a_backup_includes_blobs_that_its_node_has_no_copy_of(cluster: Cluster, tmp_path: Path) -> None:
    node, file = cluster.follower(), tmp_path / "state.tqb"
    (cluster.data[node.name] / "blobs").write_text("no folder")
    blobs = stored(cluster, 0, 3, 9 * MIB)
    with Client(cluster.servers) as client:
        client.upload_blob(b"nothing refers to it")
    manifest = asyncio.run(save_backup(node.url, file))
    assert {blob["sha256"] for blob in manifest["blobs"]} == {blob.sha256 for blob in blobs}
    restored = Cluster(3)
    for name in restored.nodes:
        restore_backup(file, restored.data[name], name)
    with restored:
        assert set(listed(restored.leader())) == {blob.sha256 for blob in blobs}
        replace(restored, restored.follower())
        for one in restored.alive:
            assert has_sound_files(restored, one, blobs)
            assert_served(one, blobs)
    raw = bytearray(file.read_bytes())
    raw[-MIB] ^= 1
    file.write_bytes(raw)
    with pytest.raises(BackupFailedError, match="damaged"):
        verify_backup(file)


@pytest.mark.slow
def test_an_observer_relays_blobs_and_stores_none(cluster: Cluster) -> None:
    with observer_node(cluster, "observer-1") as observer:
        cluster.wait_ready(observer)
        with Client(observer.url) as client:
            blob = client.upload_blob(content := os.urandom(9 * MIB))
            client.kv_put("file", blob)
            assert hashlib.sha256(client.read_blob(blob)).digest() == hashlib.sha256(content).digest()
        assert "Request the backup from a voter" in observer.call("GET", "/cluster/backup").body["detail"]
        assert not list(cluster.directory.glob("observer-1/blobs"))


@pytest.mark.slow
def test_a_node_stops_in_the_middle_of_a_download(cluster: Cluster) -> None:
    """A stalled download does not block the node's shutdown, and the client sees an error instead of a truncated blob."""
    (blob,) = stored(cluster, 32 * MIB)
    node = cluster.follower()
    with contextlib.closing(http.client.HTTPConnection(node.host, node.http_port, timeout=30)) as connection:
        connection.request("GET", f"/api/v1/blobs/{blob.sha256}")
        answer = connection.getresponse()
        node.kill(signal.SIGTERM)
        assert node.wait_ended() == 0
        with pytest.raises((http.client.IncompleteRead, ConnectionError)):
            answer.read()

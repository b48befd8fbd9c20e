"""Tests a blob bucket that loses objects, rejects requests, deletes slowly or is configured incorrectly."""

import asyncio
import random
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from taskquorum import Blob, Client, GoneError, ProblemError, ServerUnreachableError
from taskquorum.errors import ConfigError
from taskquorum_server.features.blobs.bucket import check_settings
from taskquorum_server.features.blobs.bucket_deletions import MOVE_CHECK_S
from taskquorum_server.tools import backup
from tests.support.blobs import listed
from tests.support.cluster import Cluster, Node
from tests.support.mock_bucket import MockBucket
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

Setup = tuple[MockBucket, Node, Client]


@pytest.fixture(scope="module")
def running() -> Iterator[Setup]:
    pytest.importorskip("boto3")
    bucket, cluster = MockBucket(), Cluster(1)
    bucket.refused["ListObjects"] = (404, "NoSuchBucket")
    with bucket.serving() as environment:
        cluster.nodes["node-1"].environment = environment | {"TASKQUORUM_SMALL": "1"}
        with cluster, Client(cluster.servers) as client:
            node = cluster.leader()
            until(lambda: "cannot use the bucket" in node.log_tail(100), "the node has checked the bucket")
            yield bucket, node, client


@pytest.fixture
def setup(running: Setup) -> Setup:
    running[0].refused.clear()
    running[0].calls.clear()
    return running


def wait_for_status(node: Node, blob: Blob, status: str) -> None:
    until(lambda: listed(node)[blob.sha256]["status"] == status, f"the blob is {status}")


def test_the_settings_are_checked_and_used(setup: Setup, monkeypatch: pytest.MonkeyPatch) -> None:
    bucket, node, _ = setup
    assert "NoSuchBucket" in node.log_tail(1_000) and bucket.regions == {"eu-test-1"}
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "127.0.0.1:9000")
    with pytest.raises(ConfigError, match=r"AWS_ENDPOINT_URL_S3 must be a URL .* got '127\.0\.0\.1:9000'"):
        check_settings()


@pytest.mark.parametrize(("size", "call"), [(0, "PutObject"), (100, "PutObject"), (9 << 20, "UploadPart")])
def test_uploads_have_the_checksum_that_object_lock_requires(setup: Setup, size: int, call: str) -> None:
    bucket, _, client = setup
    content = random.Random(size).randbytes(size)
    blob = client.upload_blob(content)
    assert bucket.objects[bucket.key_of(blob.sha256)] == content
    assert call in bucket.calls


@pytest.mark.parametrize(("status", "code"), [(400, "InvalidRequest"), (403, "AccessDenied"), (404, "NoSuchBucket")])
def test_a_refused_upload_fails_at_once_and_says_what_to_do(setup: Setup, status: int, code: str) -> None:
    bucket, _, client = setup
    bucket.refused["PutObject"] = (status, code)
    with pytest.raises(ProblemError, match=rf"s3://blobs refused the upload: .*{code}.* Check the bucket's name and policy"):
        client.upload_blob(code.encode())
    assert bucket.calls.count("PutObject") == 1
    bucket.refused.clear()
    assert client.read_blob(client.upload_blob(code.encode())) == code.encode()


def test_an_upload_outlasts_a_temporary_error_of_the_bucket(setup: Setup) -> None:
    bucket, _, client = setup
    bucket.refused["PutObject"] = (400, "IncompleteBody")
    with ThreadPoolExecutor() as pool:
        uploading = pool.submit(client.upload_blob, b"temporary")
        until(lambda: bucket.calls.count("PutObject") > 1, "the upload is retried")
        bucket.refused.clear()
        assert client.read_blob(uploading.result()) == b"temporary"


@pytest.mark.parametrize("noticed_by", ["read", "upload", "verify"])
def test_a_removed_object_makes_its_blob_lost_until_it_is_uploaded_again(setup: Setup, noticed_by: str) -> None:
    bucket, node, client = setup
    content = f"noticed by {noticed_by}".encode()
    client.kv_put(noticed_by, blob := client.upload_blob(content))
    del bucket.objects[bucket.key_of(blob.sha256)]
    if noticed_by == "read":
        with pytest.raises(GoneError, match="blob_lost"):
            client.read_blob(blob)
    elif noticed_by == "verify":
        assert not client.verify()["agrees"]
    if noticed_by != "upload":
        wait_for_status(node, blob, "lost")
        until(lambda: b"\ntaskquorum_blobs_missing 1" in node.call("GET", "/metrics").raw, "the metric counts the missing blob")
    assert client.read_blob(client.upload_blob(content)) == content


def test_a_damaged_object_is_lost_and_found_again_when_it_is_put_back(setup: Setup) -> None:
    bucket, node, client = setup
    blob = client.upload_blob(b"sound")
    bucket.objects[key := bucket.key_of(blob.sha256)] = b"wrong"
    with pytest.raises(GoneError):
        client.read_blob(blob)
    bucket.objects[key] = b"sound"
    client.verify()
    wait_for_status(node, blob, "stored")


def test_a_refused_read_loses_nothing_and_the_backup_names_the_blob(
    setup: Setup, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bucket, node, client = setup
    monkeypatch.setattr(backup, "REPAIR_S", 0.01)
    client.kv_put("refused", blob := client.upload_blob(b"refused"))
    bucket.refused["GetObject"] = (403, "AccessDenied")
    with Client(node.url, timeout_s=0.5) as impatient, pytest.raises(ServerUnreachableError):
        impatient.read_blob(blob)
    with pytest.raises(backup.BackupFailedError, match=r"the blob [0-9a-f]{64} of the tenant 'default' .*AccessDenied"):
        asyncio.run(backup.save_backup(node.url, tmp_path / "refused.tqb"))
    assert listed(node)[blob.sha256]["status"] == "stored" and not list(tmp_path.iterdir())

    bucket.refused.clear()
    del bucket.objects[bucket.key_of(blob.sha256)]
    monkeypatch.undo()
    manifest = asyncio.run(backup.save_backup(node.url, tmp_path / "incomplete.tqb"))
    assert [lost["sha256"] for lost in manifest["lost_blobs"]] == [blob.sha256]
    client.upload_blob(b"refused")


@pytest.mark.parametrize("has_batches", [True, False])
def test_uploads_do_not_wait_for_deletions(setup: Setup, has_batches: bool) -> None:
    bucket, _, client = setup
    if not has_batches:
        bucket.refused["DeleteObjects"] = (501, "NotImplemented")
    blobs = [client.upload_blob(f"{has_batches} {number}".encode()) for number in range(12)]
    keys = {bucket.key_of(blob.sha256) for blob in blobs}
    bucket.may_delete.clear()
    for blob in blobs:
        client.delete_blob(blob)
    client.upload_blob(f"while the deletions hang {has_batches}".encode())
    bucket.may_delete.set()
    until(lambda: keys.isdisjoint(list(bucket.objects)), "the objects are deleted")
    assert (bucket.calls.count("DeleteObject") < 6) == has_batches


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_a_copied_directory_deletes_nothing_until_it_is_confirmed(size: int) -> None:
    pytest.importorskip("boto3")
    bucket, cluster = MockBucket(), Cluster(size)
    with bucket.serving() as environment:
        for node in cluster.nodes.values():
            node.environment = environment | {"TASKQUORUM_SMALL": "1"}
        with cluster, Client(cluster.servers) as client:
            blob = client.upload_blob(b"the signed contract")
            cluster.kill_all()
            for name, directory in cluster.data.items():
                shutil.copytree(directory.rename(cluster.directory / f"original-{name}"), directory)
            cluster.start()
            client.delete_blob(blob)
            assert "has been copied or moved" in cluster.leader().log_tail(1_000)
            time.sleep(2 * MOVE_CHECK_S)  # No event shows that a deletion did not happen.
            assert len(bucket.objects) == 1

            confirmed = cluster.leader().call("POST", "/cluster/confirm-directories", {}).body
            assert (sorted(confirmed["moved"]), confirmed["unreached"]) == (sorted(cluster.nodes), [])
            until(lambda: not bucket.objects, "the object is deleted")
            cluster.kill_all()
            cluster.start()
            assert cluster.leader().call("POST", "/cluster/confirm-directories", {}).body["moved"] == []

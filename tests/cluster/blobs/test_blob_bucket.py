"""Tests blob storage in an S3-compatible bucket, with three real nodes and SeaweedFS in a private network namespace."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from taskquorum import Agent, Client, ServerUnreachableError, Task
from taskquorum_server.tools.backup import restore_backup, save_backup
from tests.support import seaweedfs
from tests.support.blobs import files, listed, replace, skip_hours
from tests.support.cluster import Cluster
from tests.support.skip import Skip
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

MIB = 1 << 20


@pytest.mark.timeout(400)
@pytest.mark.slow
def test_blobs_are_kept_in_a_bucket(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, serving
) -> None:
    if not seaweedfs.is_isolated():
        run_isolated(request, tmp_path)
        return
    for name, value in {**seaweedfs.ENVIRONMENT, "TASKQUORUM_ALLOW_SKIP_TIME": "1"}.items():
        monkeypatch.setenv(name, value)
    cluster = Cluster(3)
    cluster.configure(f'blob_bucket = "s3://{seaweedfs.BUCKET}/of/ours"\n')
    with seaweedfs.SeaweedFs(tmp_path) as store, cluster, Client(cluster.servers) as client:
        contents = {client.upload_blob(content): content for content in (b"", b"small", os.urandom(21 * MIB))}
        client.kv_put("files", list(contents))
        unused = client.upload_blob(b"nothing refers to it")
        agent, text = Agent(cluster.servers), os.urandom(MIB).hex()
        agent.add("reverse", lambda ctx, data: data[::-1])
        with serving(agent):
            task = client.submit(Task("reverse", text), wait=True)
        assert task.result == text[::-1]

        leader = cluster.leader()
        folder = f"of/ours/{leader.call('GET', '/cluster/status').body['cluster_id']}/"
        shown = listed(leader)
        assert store.object_keys() == {"another-program/file"} | {
            f"{folder}{sha256}-{blob['create_revision']}" for sha256, blob in shown.items()
        }
        assert all(blob["in_bucket"] and not blob["copies"] for blob in shown.values()) and len(shown) == 6
        assert not any(files(cluster, node) for node in cluster.alive)

        skip_hours(leader, 25)
        until(lambda: not any(unused.sha256 in key for key in store.object_keys()), "the leader deletes the unreferenced blob")
        left_behind = f"{folder}{'0' * 64}-1"
        store.client.put_object(Bucket=seaweedfs.BUCKET, Key=left_behind, Body=b"of a leader that died before it deleted it")
        replace(cluster, leader)
        until(lambda: left_behind not in store.object_keys(), "the next leader deletes the leftover object")
        assert len(store.object_keys()) == 6
        for node in cluster.alive:
            for blob, content in contents.items():
                assert node.call("GET", f"/blobs/{blob.sha256}").raw == content
            assert node.call("GET", f"/blobs/{blob.sha256}", Range="bytes=5-9").raw == content[5:10]

        asyncio.run(save_backup(cluster.servers, tmp_path / "state.tqb"))
        store.kill()
        with Client(cluster.servers, timeout_s=1) as impatient, pytest.raises(ServerUnreachableError):
            impatient.upload_blob(b"the bucket is gone")
        assert client.kv_put("without", "the bucket")["version"] == 1
    restored = Cluster(1)
    restore_backup(tmp_path / "state.tqb", restored.data["node-1"], "node-1")
    with restored, Client(restored.servers) as client:
        assert {blob: client.read_blob(blob) for blob in client.kv_get("files").value} == contents
        assert client.result(task.id) == text[::-1]


def run_isolated(request: pytest.FixtureRequest, tmp_path: Path) -> None:
    """Runs the current test in a separate pytest process inside a private network namespace."""
    try:
        seaweedfs.program()
        line = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}", request.node.nodeid]
        line = seaweedfs.isolated(line)
    except Skip as missing:
        pytest.skip(str(missing))
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    done = subprocess.run(line, cwd=request.config.rootpath, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and "1 passed" in done.stdout, done.stdout + done.stderr

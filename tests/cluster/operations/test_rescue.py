"""Tests that the data of the last surviving node can be backed up and restored."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from taskquorum import Client, GoneError, Task
from tests.support.blobs import files, wait_copied
from tests.support.cluster import QUICK_ELECTIONS, Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

ADMIN = "a" * 64


def run(*arguments, token=ADMIN):
    command = [sys.executable, "-m", "taskquorum", *map(str, arguments)]
    environment = os.environ | {"TASKQUORUM_TOKEN": token}
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, env=environment)


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.slow
def test_a_survivor_is_rescued_without_the_blobs_that_it_lacks(tmp_path: Path, is_restarted: bool) -> None:
    (tmp_path / "token").write_text(ADMIN)
    cluster = Cluster(3, timers=QUICK_ELECTIONS)
    for node in cluster.nodes.values():
        node.command += ["--admin-token-file", str(tmp_path / "token")]
        node.token = ADMIN
    file = tmp_path / "last.tqb"
    with cluster, Client(cluster.servers, token=ADMIN) as client:
        contents = {name: os.urandom(100_000) for name in ("sound", "missing", "damaged")}
        blobs = {name: client.upload_blob(content) for name, content in contents.items()}
        client.kv_put("files", blobs)
        task = client.submit(Task("invoice", 7))
        operator = cluster.leader().call("POST", "/tokens", {"scopes": ["operate", "read"]}).body["token"]
        wait_copied(cluster, *blobs.values())
        client.kv_put("last", 1)
        survivor = cluster.follower()
        assert survivor.call("GET", "/state/last").status == 200
        for node in cluster.alive:
            if node is not survivor or is_restarted:
                node.kill()
        if is_restarted:
            survivor.start()
        paths = files(cluster, survivor)
        paths[blobs["missing"].sha256].unlink()
        paths[blobs["damaged"].sha256].write_bytes(bytes(100_000))
        until(lambda: (seen := survivor.try_call("GET", "/cluster/status")) and not seen.body["leader"], "there is no leader")

        ordinary = run("backup", file, "--server", survivor.url)
        assert ordinary.returncode != 0 and "--rescue" in ordinary.stderr
        without_rights = run("backup", file, "--rescue", "--server", survivor.url, token=operator)
        assert without_rights.returncode != 0 and "admin" in without_rights.stderr and not file.exists()
        of_any_node = run("backup", file, "--rescue", "--server", cluster.servers)
        assert of_any_node.returncode != 0 and "--server" in of_any_node.stderr
        rescued = run("backup", file, "--rescue", "--json", "--server", survivor.url)

    assert rescued.returncode == 1 and "--allow-incomplete" in rescued.stderr, rescued.stderr
    manifest = json.loads(rescued.stdout)
    assert f"revision {manifest['revision']}" in rescued.stderr and "may be missing" in " ".join(rescued.stderr.split())
    assert {blob["sha256"] for blob in manifest["lost_blobs"]} == {blobs["missing"].sha256, blobs["damaged"].sha256}

    restored = Cluster(1)
    assert run("restore", file, "--data-dir", restored.data["node-1"]).returncode == 0
    restored.nodes["node-1"].command += ["--admin-token-file", str(tmp_path / "token")]
    with restored, Client(restored.servers, token=ADMIN) as client:
        assert client.get(task.id).status == "ready"
        assert client.read_blob(client.kv_get("files").value["sound"]) == contents["sound"]
        with pytest.raises(GoneError):
            client.read_blob(blobs["missing"])

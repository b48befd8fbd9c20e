"""Tests that an edited schedule or template keeps its files, and gains no others."""

import json
import subprocess
import sys

import pytest

from taskquorum import Client
from tests.support.cluster import Cluster

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("kind", ["schedules", "templates"])
def test_an_edit_keeps_the_documents_own_files(kind):
    with Cluster(1) as cluster, Client(cluster.servers) as client:
        node, own, other = cluster.leader(), client.upload_blob(b"customers"), client.upload_blob(b"salaries")
        imitation = {"$blob": other.sha256}
        data = {"list": own, "imitation": imitation, "text": json.dumps({"$blob": own.sha256})}
        task = {"task_type": "mail", "task_data": data}
        body = {"task": task, "cron": "0 0 1 1 *"} if kind == "schedules" else {"graph": {"tasks": [task]}}
        client.put_document(kind, "mail", body)

        def command(*arguments, text=None):
            line = [sys.executable, "-m", "taskquorum", kind.removesuffix("s"), *arguments, "--server", cluster.servers]
            return subprocess.run(line, input=text, text=True, capture_output=True, timeout=120, check=True).stdout

        edits = [
            lambda: command("put", "mail", "-", text=command("get", "mail", "--json")),
            lambda: client.put_document(kind, "mail", client.document(kind, "mail")),
            lambda: node.call("PUT", f"/{kind}/mail", node.call("GET", f"/{kind}/mail").body),
        ]
        for version, edit in enumerate(edits, 2):
            edit()
            shown = client.document(kind, "mail")
            assert shown["version"] == version
            assert (shown["task"] if kind == "schedules" else shown["graph"]["tasks"][0])["task_data"] == data
            assert {blob["sha256"]: blob["references"] for blob in client.blobs().items} == {own.sha256: 1, other.sha256: 0}

"""Tests that a file which is submitted again under its idempotency key never creates a task twice."""

import json
import subprocess
import sys

import pytest

from taskquorum import Client
from taskquorum.testing import LocalCluster

pytestmark = pytest.mark.cluster


@pytest.mark.slow
def test_only_appended_items_are_new():
    with LocalCluster() as cluster, Client(cluster.url) as client:
        command = [sys.executable, "-m", "taskquorum", "submit", "-", "--server", cluster.url, "--idempotency-key", "k"]
        for items, code, stored in (("BC", 0, "BC"), ("BC", 0, "BC"), ("ABC", 1, "BC"), ("BAC", 1, "BC"), ("BCD", 0, "BCD")):
            text = "\n".join(json.dumps({"task_type": one}) for one in items)
            done = subprocess.run(command, input=text, text=True, capture_output=True, timeout=120, check=False)
            assert bool(done.returncode) == ("nothing was submitted" in done.stderr) == code, done.stderr
            assert sorted(task["task_type"] for task in client.search()) == list(stored)

"""Tests that a node does not change its environment once it has threads, because a concurrent `getenv` could then crash."""

import os
import signal
import sys

import pytest

from tests.support.cluster import Cluster
from tests.support.process import Process, deaths

pytestmark = pytest.mark.cluster

WATCHED = """
import os, runpy, sys

def report(event, arguments):
    if event in ("os.putenv", "os.unsetenv"):
        print("early change" if len(os.listdir("/proc/self/task")) == 1 else "late change", arguments[0], flush=True)

sys.addaudithook(report)
runpy.run_module("taskquorum", run_name="__main__")
"""


@pytest.mark.skipif(sys.platform != "linux", reason="counts threads in /proc")
@pytest.mark.parametrize("interprets_kernels", ["0", "1"])
def test_the_environment_changes_only_before_the_first_thread(interprets_kernels):
    cluster = Cluster(1)
    [node] = cluster.nodes.values()
    node.command[1:3] = ["-c", WATCHED]
    node.environment["NUMBA_DISABLE_JIT"] = interprets_kernels
    with cluster:
        assert node.call("POST", "/tasks/distributed?dry_run=true", {"task_type": "t", "task_data": {}}).status == 200
        node.stop()
        output = node.log.read_text()
    assert "early change" in output and "late change" not in output, output


def test_a_failed_test_shows_the_exit_code_of_a_process_that_has_died():
    with Process([sys.executable, "-c", "import time; time.sleep(59)"]) as process:
        os.kill(process.pid, signal.SIGKILL)
        process.wait_ended()
        assert any("sleep(59)" in text and "the code -9" in text for text in deaths())

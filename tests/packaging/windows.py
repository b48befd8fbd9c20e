"""Runs the tests of the client and of a plain agent on Python for Windows, under Wine (`make test-windows`).

The tests use real nodes, which run on Linux.
"""

import os
import subprocess

from tests.sdk.shared_cluster import PORT_VARIABLE, shared_cluster
from tests.support.cluster import PRODUCT_TIMERS, Cluster

SDK_TESTS = """
    agent agent_mistakes agent_stream attempts cli client client_mistakes context emit files lease lock_turns locks outbox output
    people printed_text replay_rules retirement threaded_steps threads urls watching
""".split()  # noqa: SIM905
NEED_POSIX = (
    "forked_child",
    "lock_run",
    "the_machine_is_suspended",
    "a_signal_that_arrives",
    "exits_on_the_first_signal",
    "the_agent_command_runs_a_task",
    "the_agent_command_accepts_a_function",
)
"""Parts of the names of tests that fork, send signals, or check the clock of Linux."""


def main() -> int:
    files = ["tests/packaging/on_windows.py", *(f"tests/sdk/test_{name}.py" for name in SDK_TESTS)]
    command = ["tools/wine.sh", "-m", "pytest", "-q", "-p", "no:cacheprovider", "-k", f"not ({' or '.join(NEED_POSIX)})", *files]
    with Cluster(1, timers=PRODUCT_TIMERS) as cluster, shared_cluster() as shared:
        nodes = {"LINUX_NODE": cluster.servers, PORT_VARIABLE: str(shared.leader().http_port)}
        return subprocess.run(command, env=os.environ | nodes, timeout=1800, check=False).returncode


if __name__ == "__main__":
    raise SystemExit(main())

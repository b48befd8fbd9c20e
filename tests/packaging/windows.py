"""Runs the tests of the client and of a plain agent on Python for Windows, under Wine (`make test-windows`).

The tests in `on_windows.py` use a real node, which runs on Linux.
"""

import os
import subprocess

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
    with Cluster(1, timers=PRODUCT_TIMERS) as cluster:
        return subprocess.run(command, env=os.environ | {"LINUX_NODE": cluster.servers}, timeout=1800, check=False).returncode


if __name__ == "__main__":
    raise SystemExit(main())

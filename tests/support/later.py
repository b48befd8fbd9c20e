"""Starts nodes on a later date."""

import signal

import pytest

from tests.fault_suites.suites.agents import FAKETIME


def set_date(node, seconds):
    """Puts the node's wall clock that far ahead from its next start on."""
    if not FAKETIME.exists():
        pytest.skip("needs libfaketime")
    library = FAKETIME.with_name("libfaketimeMT.so.1")
    node.environment |= {"LD_PRELOAD": str(library), "FAKETIME": f"+{int(seconds)}", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def restart_later(cluster, seconds):
    """Restarts all nodes as after an outage. `seconds` counts from the real time."""
    for node in cluster.nodes.values():
        node.kill(signal.SIGTERM)
        set_date(node, seconds)
    cluster.start()


def retention_runs(cluster):
    """Returns True after moving cluster time past retention's pause between two passes. Needs `--allow-skip-time`."""
    return cluster.leader().call("POST", "/cluster/skip-time", {"skip_ms": 31_000}).status == 200

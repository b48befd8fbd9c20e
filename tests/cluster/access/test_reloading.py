"""Tests that a node keeps reloading its other secrets while one file is invalid, and raises an alert about that file."""

import os
import shutil
import signal
from pathlib import Path

import pytest

from taskquorum.common.tls import trusting
from taskquorum_server.tools.certificates import init
from tests.support.cluster import Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster

OLD_TOKEN = "a1" * 32
NEW_TOKEN = "b2" * 32


@pytest.mark.slow
def test_a_half_copied_certificate_raises_an_alert_and_tokens_are_still_reloaded(tmp_path: Path) -> None:
    cluster = Cluster(1, settings="[alerts]\nreload_failing_s = 0.5\nclear_s = 0\n")
    [node] = cluster.nodes.values()
    live = tmp_path / "live"
    renewed = tmp_path / "renewed"
    init(live, [node.name])
    shutil.copytree(live, renewed, ignore=shutil.ignore_patterns(f"{node.name}.*"))
    init(renewed, [node.name])
    tokens = tmp_path / "tokens"
    tokens.write_text(OLD_TOKEN)
    node.environment = {
        "TASKQUORUM_ADMIN_TOKEN_FILE": str(tokens),
        "TASKQUORUM_TLS_CERT": str(live / f"{node.name}.pem"),
        "TASKQUORUM_TLS_KEY": str(live / f"{node.name}.key"),
        "TASKQUORUM_TLS_CA": str(live / "ca.pem"),
    }
    node.token = OLD_TOKEN
    node.tls = trusting(live / "ca.pem")

    def summary() -> str:
        alerts = node.call("GET", "/cluster/status").body["alerts"]
        return next((alert["summary"] for alert in alerts if alert["name"] == "reload_failing"), "")

    with cluster:
        shutil.copy(renewed / f"{node.name}.pem", live)
        tokens.write_text(NEW_TOKEN)
        os.kill(node.pid, signal.SIGHUP)
        until(lambda: node.call("GET", "/settings").status == 401, "the removed token is refused")
        node.token = NEW_TOKEN
        assert "--tls-cert" in until(summary, "the alert fires")
        shutil.copy(renewed / f"{node.name}.key", live)
        until(lambda: not summary(), "the next periodic check resolves the alert", 30)

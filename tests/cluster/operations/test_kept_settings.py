"""Tests that the retention and the currency change only when a request names them."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskquorum import Client
from taskquorum_server.features.documents.schema import Retention
from tests.support.cluster import Cluster

pytestmark = pytest.mark.cluster

YEAR_MS = 365 * 86_400_000


def test_only_unset_resets_the_retention_and_the_currency():
    with Cluster(1) as cluster, Client(cluster.servers) as client:

        def settings(*arguments):
            line = [sys.executable, "-m", "taskquorum", "settings", *arguments, "--server", cluster.servers]
            subprocess.run(line, capture_output=True, timeout=120, check=True)
            return client.document("settings")

        defaults = client.document("settings")
        limits = {"tasks_ms": YEAR_MS, "sessions_ms": YEAR_MS, "tasks_bytes_max": 1 << 40}
        chosen = settings(
            "set", *(f"retention.{name}={value}" for name, value in limits.items()), "currency=EUR", "limits.agents=5"
        )
        assert chosen["retention"] == defaults["retention"] | limits
        for shown in (
            settings("reset"),
            client.put_document("settings", "", {}),
            cluster.leader().call("PUT", "/settings", {"retention": {"tasks_ms": YEAR_MS}}).body,
        ):
            assert (shown["retention"], shown["currency"], shown["limits"]) == (chosen["retention"], "EUR", defaults["limits"])
        shown = settings("unset", "currency", *(f"retention.{name}" for name in limits))
        assert (shown["retention"], shown["currency"]) == (defaults["retention"], "USD")


def test_concurrent_requests_keep_each_others_limits():
    names = ("tasks_ms", "keys_ms", "events_ms", "agents_ms", "audits_ms")
    with Cluster(1) as cluster, ThreadPoolExecutor(len(names)) as threads:
        node = cluster.leader()
        responses = threads.map(lambda name: node.call("PUT", "/settings", {"retention": {name: YEAR_MS}}), names)
        assert all(response.status < 300 for response in responses)
        retention = node.call("GET", "/settings").body["retention"]
        assert {retention[name] for name in names} == {YEAR_MS}


def test_putting_saved_settings_back_undoes_every_change():
    with Cluster(1) as cluster, Client(cluster.servers) as client:
        saved = client.document("settings")
        limits = dict.fromkeys(Retention.__struct_fields__, YEAR_MS)
        changed = client.put_document("settings", "", {"retention": limits, "currency": "EUR", "limits": {"agents": 5}})
        assert changed["retention"] == limits
        restored = client.put_document("settings", "", saved)
    assert restored["retention"]["sessions_ms"] is None
    assert restored == saved | {"version": restored["version"], "revision": restored["revision"]}

"""Tests that a wrong wall clock does not make retention delete recent tasks."""

import pytest

from taskquorum import Client, Task
from tests.fault_suites.suites.agents import FAKETIME, lead
from tests.support.cluster import Cluster
from tests.support.waiting import until

pytestmark = pytest.mark.skipif(not FAKETIME.exists(), reason="needs libfaketime")


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.slow
def test_a_clock_that_is_a_month_ahead_deletes_nothing(nodes, tmp_path):
    (offset := tmp_path / "offset").write_text("+0")
    cluster = Cluster(nodes)
    wrong = next(iter(cluster.nodes.values()))
    wrong.environment |= {"LD_PRELOAD": str(FAKETIME.with_name("libfaketimeMT.so.1")), "FAKETIME_TIMESTAMP_FILE": str(offset)}
    wrong.environment |= {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_CACHE_DURATION": "1"}
    with cluster, Client(cluster.servers) as client:
        ids = [client.submit(Task("nobody")).id for _ in range(3)]
        for task_id in ids:
            client.cancel(task_id)
        offset.write_text("+30d")
        if nodes > 1:  # A node that starts with the wrong time sees no jump, and has to rely on the others.
            wrong.kill()
            cluster.restart(wrong)
            lead(cluster, wrong)
        until(lambda: b'"name":"clock_skew"' in wrong.call("GET", "/cluster/status").raw, "the jump raises an alert", 30)
        # The limit on the count shows when retention has run.
        client.put_document("settings", "", {"retention": {"tasks_max": 2}})
        until(lambda: len(client.list().items) < 3, "retention has run", 60)
        assert {one["id"] for one in client.list().items} == set(ids[1:])

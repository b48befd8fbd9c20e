"""Tests the message of `verify` when the nodes do not converge, using fake nodes."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from tests.fault_suites.ledger import Ack, Ledger
from tests.fault_suites.suite import Violation
from tests.fault_suites.verify import verify
from tests.support.cluster import Answer, Cluster


class OneTask:
    """A fake node that stores the write `a` as task 1, and lists it only if the node is ready."""

    def __init__(self, name: str, ready: bool) -> None:
        self.name = name
        self._ready = ready

    def ready(self) -> bool:
        return self._ready

    def call(self, method: str, path: str, **_: Any) -> Answer:
        listed = b'{"items": [{"id": "1", "labels": {"op": "a"}}], "next_cursor": ""}'
        return Answer(200, {}, listed) if self._ready else Answer(503, {}, b'{"code": "fenced"}')


def test_a_lost_write_is_reported_even_if_a_node_never_becomes_ready() -> None:
    """One of two acknowledged writes is lost, and the cluster cannot converge because a node has fenced itself."""
    told = Ledger(sent={"a", "b"})
    for key, task in (("a", "1"), ("b", "2")):
        told.acknowledge(Ack(key, task, 0.0, 1.0, "node-1"))
    nodes = [OneTask("node-1", ready=True), OneTask("node-2", ready=False)]
    cluster = cast(Cluster, SimpleNamespace(nodes={node.name: node for node in nodes}))
    with pytest.raises(Violation, match=r"did not converge: .*; of 2 acknowledged writes: node-1: 1 lost \(b\)"):
        verify(cluster, told, "run", timeout_s=0)

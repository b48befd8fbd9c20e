"""The check of real nodes, on nodes that answer as told: what it says when they do not come together again."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from testkit.cluster import Answer, Cluster
from trust.ledger import Ack, Ledger
from trust.suite import Violation
from trust.verify import verify


class OneTask:
    """A node that holds the write `a`, as task 1, and lists it as long as it is ready."""

    def __init__(self, name: str, ready: bool) -> None:
        self.name = name
        self._ready = ready

    def ready(self) -> bool:
        return self._ready

    def call(self, method: str, path: str, **_: Any) -> Answer:
        listed = b'{"items": [{"id": "1", "labels": {"op": "a"}}], "next_cursor": ""}'
        return Answer(200, {}, listed) if self._ready else Answer(503, {}, b'{"code": "fenced"}')


def test_a_lost_write_is_told_although_a_node_never_gets_ready() -> None:
    """Two writes were acknowledged, one is left; a node fenced itself, so the cluster does not come together again."""
    told = Ledger(sent={"a", "b"})
    for key, task in (("a", "1"), ("b", "2")):
        told.acknowledge(Ack(key, task, 0.0, 1.0, "node-1"))
    nodes = [OneTask("node-1", ready=True), OneTask("node-2", ready=False)]
    cluster = cast(Cluster, SimpleNamespace(nodes={node.name: node for node in nodes}))
    with pytest.raises(Violation, match=r"did not come together again: .*; of 2 acknowledged writes: node-1: 1 lost \(b\)"):
        verify(cluster, told, "run", timeout_s=0)

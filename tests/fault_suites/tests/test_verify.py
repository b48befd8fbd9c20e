"""Tests the verdicts of `verify`, using fake nodes."""

import json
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
        listed = b'{"items": [{"id": "1", "labels": {"op": "a"}}], "next_cursor": "", "revision": 1}'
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


class OldStatus:
    """A fake node whose status is out of date: it always reports revision 1.

    Each request for the list of tasks uses the next item of `revisions`, and the last item is repeated.
    Revision 2 adds the write `b`, unless the node has lost it.
    """

    def __init__(self, name, revisions, has_lost=False):
        self.name = name
        self._revisions = revisions
        self._has_lost = has_lost

    def ready(self):
        return True

    def try_call(self, method, path):
        status = {"revision": 1, "state_hash": {"index": 1, "hash": "same", "agrees": True}}
        return Answer(200, {}, json.dumps(status).encode())

    def call(self, method, path, **_):
        revision = self._revisions.pop(0) if len(self._revisions) > 1 else self._revisions[0]
        keys = ["a", "b"] if revision == 2 and not self._has_lost else ["a"]
        items = [{"id": key, "labels": {"op": key}} for key in keys]
        return Answer(200, {}, json.dumps({"items": items, "next_cursor": "", "revision": revision}).encode())


def verdict_with(follower, timeout_s=10):
    told = Ledger(sent={"a", "b"})
    for key in "ab":
        told.acknowledge(Ack(key, key, 0.0, 1.0, "leader"))
    cluster = SimpleNamespace(nodes={"leader": OldStatus("leader", [2]), "follower": follower})
    return verify(cluster, told, "run", timeout_s)


def test_a_write_that_a_follower_has_yet_to_apply_is_not_lost():
    assert verdict_with(OldStatus("follower", [1, 1, 2])) == {"acknowledged": 2, "unknown": 0, "lost": 0, "doubled": 0}


def test_a_write_that_is_missing_at_the_same_revision_is_lost():
    with pytest.raises(Violation, match=r"^of 2 acknowledged writes: follower: 1 lost \(b\)"):
        verdict_with(OldStatus("follower", [1, 2], has_lost=True))


def test_a_follower_that_never_applies_a_write_is_a_violation():
    with pytest.raises(Violation, match=r"did not converge: .*follower: 1 lost \(b\)"):
        verdict_with(OldStatus("follower", [1]), timeout_s=0.2)

"""Tests that responses have a bounded size, the client still returns complete values, and cursors fit only their own list."""

from collections.abc import Iterator
from itertools import permutations

import pytest

from taskquorum import Client
from taskquorum_server import _native
from tests.support.by_hand import HandAgent
from tests.support.cluster import Cluster, Node

pytestmark = pytest.mark.cluster

SUBMIT = "/tasks/distributed"
MIB = 1 << 20


@pytest.fixture(scope="module")
def node() -> Iterator[Node]:
    with Cluster(1, settings="small = true\n") as cluster:
        yield cluster.leader()


def test_large_values_of_children_become_links_that_the_client_follows(node: Node) -> None:
    tasks = [{"task_type": "large", "task_data": f"{number}" * 1_000} for number in range(12)]
    parent = node.call("POST", SUBMIT, {"tasks": tasks}).body["id"]
    agent = HandAgent(node, "large", ["large"])
    for _ in tasks:
        [assignment] = agent.take()
        agent.report(assignment, "complete", result=assignment["task_data"][:2].ljust(1_000_000))
    answer = node.call("GET", f"{SUBMIT}/{parent}?include=children")
    last = answer.body["children"][-1]
    assert len(answer.raw) < 11 * MIB and len(answer.body["children"]) == 12 and not {"result", "task_data"} & last.keys()
    assert node.call("GET", last["href"].removeprefix("/api/v1")).body == "11".ljust(1_000_000)
    with Client(node.url) as client:
        children = client.get(parent, include=["children"])["children"]
    assert [child["task_data"] for child in children] == [task["task_data"] for task in tasks]
    assert all(child["result"] == child["task_data"][:2].ljust(1_000_000) and "href" not in child for child in children)


@pytest.mark.slow
def test_many_children_and_edges_are_paginated(node: Node) -> None:
    """Seven layers of 300 tasks, each of which depends on the whole layer before, have 540,000 edges."""
    parent = node.call("POST", SUBMIT, {"task_type": "fan"}).body["id"]
    agent = HandAgent(node, "fan", ["fan"])
    [attempt] = agent.take()
    agent.report(attempt, "start")
    ids: list[str] = []
    for _ in range(7):
        added = agent.report(attempt, "expand", tasks=[{"task_type": "layer", "dependencies": ids[-300:]}] * 300)
        ids += [task["id"] for task in added["tasks"]]
    for path, cursor in (
        (f"{SUBMIT}/{parent}?include=children", "children_next_cursor"),
        (f"/tasks/{parent}/graph", "next_cursor"),
    ):
        answer = node.call("GET", path, timeout_s=60)
        assert len(answer.raw) < 21 * MIB and f'"{cursor}"'.encode() in answer.raw[-200:]
    with Client(node.url) as client:
        assert [child["id"] for child in client.get(parent, include=["children"])["children"]] == ids
        graph = client.graph(parent)
    assert sorted(one["id"] for one in graph["nodes"]) == sorted([parent, *ids]) and len(graph["edges"]) == 6 * 300 * 300
    assert node.call("GET", f"/tasks/{parent}/graph?cursor=00").body["field"] == "cursor"


def test_a_page_of_agents_is_limited_in_bytes(node: Node) -> None:
    types = [f"{number:050}" for number in range(1_000)]
    names = [HandAgent(node, f"wide-{number:03}", types, labels={"kind": "wide"}).name for number in range(170)]
    path = "/agents?limit=1000&label=kind=wide"
    first = node.call("GET", path)
    rest = node.call("GET", f"{path}&cursor={first.body['next_cursor']}").body
    assert len(first.raw) < 9 * MIB and rest["next_cursor"] is None
    assert [agent["agent_id"] for agent in first.body["items"] + rest["items"]] == names


def test_each_list_refuses_the_cursors_of_all_others(node: Node) -> None:
    bodies = {
        "/state": {"value": 1},
        "/budgets": {"limits": {"tokens": 1}},
        "/quotas": {"concurrency": 1},
        "/templates": {"graph": {"tasks": [{"task_type": "t"}]}},
        "/pauses": {"task_type": "paused"},
        "/tenants": {"weight": 1},
    }
    for name in ("one", "two"):
        node.call("POST", SUBMIT, {"task_type": "listed"})
        HandAgent(node, name, ["none"])
        for path, body in bodies.items():
            assert node.call("PUT", f"{path}/{name}", body).status < 300, path
    cursors = {path: node.call("GET", f"{path}?limit=1").body["next_cursor"] for path in (SUBMIT, "/agents", *bodies)}
    others = ("/locks", "/conflicts", "/schedules", "/blobs", "/audit", "/tokens")
    for source, target in (*permutations(cursors, 2), *((source, target) for source in cursors for target in others)):
        answer = node.call("GET", f"{target}?cursor={cursors[source]}")
        assert (answer.status, answer.body.get("field")) == (422, "cursor"), (source, target)
    assert all(node.call("GET", f"{path}?cursor={cursor}").body["items"] for path, cursor in cursors.items())


def test_a_rust_panic_is_an_ordinary_exception() -> None:
    assert issubclass(_native.PanicException, Exception)

"""Requests leave a node that is cut off, but only if they cannot undo later ones when the node returns."""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskquorum import Client, Task
from taskquorum_server.assembly import ROUTES
from taskquorum_server.http.send_away import HARMLESS_WHEN_LATE
from tests.support.waiting import TIMEOUT_S, until

pytestmark = pytest.mark.cluster

# Longer than a node needs to send its requests away, and shorter than the life of a proposal.
CUT_S = 5.0


@contextlib.contextmanager
def client_of_a_cut_node(nodes, links):
    """Yields a client whose first node is cut off for a while. Afterwards, waits until that node has sent all its proposals."""
    follower = nodes.follower()
    healing = threading.Timer(CUT_S, links.cut.clear)
    with Client([follower.url, nodes.leader().url]) as client:
        client.kv_put("warm", 1)
        links.cut.add(follower.name)
        healing.start()
        yield client
    healing.join()
    until(follower.ready, "the node is back")
    until(lambda: follower.call("GET", "/cluster/status").body["proposals_pending"] == 0, "no proposal is left")


@pytest.mark.slow
def test_a_released_lock_stays_free(nodes, links):
    with client_of_a_cut_node(nodes, links) as client, client.lock("stock", ttl=600):
        pass
    assert nodes.leader().call("GET", "/locks/stock").body["holders"] == []


@pytest.mark.slow
def test_an_undone_drain_stays_undone(nodes, links):
    name = nodes.follower().name
    with client_of_a_cut_node(nodes, links) as client:
        client.drain_node(name)
        client.undrain_node(name)
    assert [one["drain"] for one in nodes.leader().call("GET", "/cluster/nodes").body["nodes"]] == [None] * 3


@pytest.mark.slow
def test_a_submit_takes_effect_once(nodes, links):
    with client_of_a_cut_node(nodes, links) as client:
        task = client.submit(Task("report"))
    assert [one["id"] for one in nodes.leader().call("GET", "/tasks/distributed").body["items"]] == [task.id]


@pytest.mark.slow
def test_a_request_in_a_locks_queue_is_sent_away(nodes, links):
    follower, leader = nodes.follower(), nodes.leader()
    assert leader.call("POST", "/locks/stock/acquire", {"owner": "first", "ttl_ms": 600_000}).status == 200
    body = {"owner": "second", "wait_ms": 60_000}
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(follower.call, "POST", "/locks/stock/acquire", body, 90, **{"Taskquorum-Repeatable": "1"})
        until(lambda: b"second" in follower.call("GET", "/locks/stock").raw, "the request is in the queue")
        time.sleep(0.5)
        links.cut.add(follower.name)
        assert "not keeping up" in waiting.result(TIMEOUT_S).body["detail"]


def test_the_listed_routes_exist():
    assert HARMLESS_WHEN_LATE.issubset(route.name for route in ROUTES)

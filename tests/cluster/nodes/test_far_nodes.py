"""Tests nodes that are far apart: every message between them takes 80 ms."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager

import pytest

from taskquorum import Agent, Client, Context, Task
from tests.support.cluster import PRODUCT_TIMERS, Cluster
from tests.support.proxy import DelayProxy

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def far() -> Iterator[Cluster]:
    links = DelayProxy(0)
    try:
        with Cluster(3, raft_address=lambda name, port: f"127.0.0.1:{links.front(port)}", timers=PRODUCT_TIMERS) as cluster:
            links.delay_s = 0.08
            yield cluster
            links.delay_s = 0
    finally:
        links.close()


def test_every_node_reads_and_writes(far: Cluster) -> None:
    """A read on a follower is the slowest case. It needs a round trip to the leader and the leader's round trip to a majority."""
    for number, node in enumerate(far.nodes.values()):
        assert node.call("PUT", "/state/far", {"value": number}).status in (200, 201)
        assert node.call("GET", "/state/far").body["value"] == number


@pytest.mark.slow
def test_an_agent_keeps_its_lease(far: Cluster, serving: Callable[[Agent], AbstractContextManager[None]]) -> None:
    """The task runs for longer than the 4 s lease, so it completes on its first attempt only if the lease is renewed."""
    servers = [node.url for node in far.nodes.values()]
    agent = Agent(servers)

    def work(context: Context, data: object) -> int:
        context.wait(5)
        return context.attempt

    agent.add("long", work)
    with serving(agent), Client(servers) as client:
        assert client.submit(Task("long"), wait=True).result == 1

"""Fixtures that give the dashboard tests a busy cluster or a single node, and a browser."""

from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from taskquorum import Client
from tests.support.browser import Watched, browser, missing
from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node
from tests.support.stage import at_work, fill

SETTINGS = "[alerts]\nassignment_ms = 600000\navailability = 0\nelection_failures = 1000\ndisk_free = 0\n"
"""Keeps a busy or full test machine from raising alerts, which would last for minutes."""


class Stage(NamedTuple):
    """A cluster with data in every dashboard view, the ids of its tasks by name, and the browser."""

    cluster: Cluster
    ids: dict[str, str]
    chromium: Any


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    if missing():
        pytest.skip(missing())
    with Cluster(3, settings=SETTINGS, timers=QUICK_ELECTIONS) as cluster, browser() as chromium:
        urls = [node.url for node in cluster.nodes.values()]
        with at_work(urls), Client(urls) as client:
            yield Stage(cluster, fill(client, seconds=4), chromium)


@pytest.fixture(scope="module")
def chromium() -> Iterator[Any]:
    if missing():
        pytest.skip(missing())
    with browser() as started:
        yield started


@pytest.fixture(scope="module")
def node(chromium: Any) -> Iterator[Node]:
    cluster = Cluster(1)
    cluster.configure("allow_skip_time = true\n")
    with cluster:
        yield cluster.leader()


@pytest.fixture
def client(node: Node) -> Iterator[Client]:
    with Client(node.url) as opened:
        yield opened


@pytest.fixture
def page(chromium: Any, node: Node) -> Iterator[Watched]:
    watched = Watched(chromium, node.url, viewport={"width": 1280, "height": 800})
    yield watched
    assert (watched.errors, watched.outside) == ([], [])
    watched.close()

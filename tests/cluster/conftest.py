"""Clusters of real processes for the tests in this folder."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager

import pytest

from taskquorum import Agent
from tests.support.cluster import PRODUCT_TIMERS, QUICK_ELECTIONS, Cluster
from tests.support.fleet import agent_in_thread
from tests.support.replaying import local_node, site  # noqa: F401 — they are fixtures.


@pytest.fixture(scope="module")
def node_settings(request: pytest.FixtureRequest) -> str:
    """Returns the node configuration for `shared` and `cluster`, which a test module can set in NODE_SETTINGS."""
    return getattr(request.module, "NODE_SETTINGS", "")


@pytest.fixture(scope="module")
def shared(node_settings: str, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A cluster shared by all tests of a module. Tests that use it must not stop or damage a node.

    It has one node, unless the module sets SHARED_NODES because it tests followers.
    """
    with Cluster(getattr(request.module, "SHARED_NODES", 1), settings=node_settings) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def small_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Starts single-test nodes in small mode, so that they do not compile the kernels if the build has not."""
    monkeypatch.setenv("TASKQUORUM_SMALL", "1")


@pytest.fixture
def cluster(node_settings: str, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A new three-node cluster, for a test that kills nodes. Its leases are long unless the test is marked `short_leases`."""
    timers = PRODUCT_TIMERS if request.node.get_closest_marker("short_leases") else QUICK_ELECTIONS
    with Cluster(3, settings=node_settings, timers=timers) as cluster:
        yield cluster


@pytest.fixture
def serving() -> Callable[[Agent], AbstractContextManager[None]]:
    """Returns a context manager that runs an agent in a background thread."""
    return agent_in_thread

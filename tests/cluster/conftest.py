"""Clusters of real processes for the tests in this folder."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager

import pytest

from taskquorum import Agent
from tests.support.cluster import Cluster
from tests.support.fleet import agent_in_thread
from tests.support.replaying import local_node, site  # noqa: F401 — they are fixtures.


@pytest.fixture(scope="module")
def node_settings(request: pytest.FixtureRequest) -> str:
    """Returns the node configuration for `shared` and `cluster`, which a test module can set in NODE_SETTINGS."""
    return getattr(request.module, "NODE_SETTINGS", "")


@pytest.fixture(scope="module")
def shared(node_settings: str) -> Iterator[Cluster]:
    """A three-node cluster shared by all tests of a module. Tests that use it must not stop or damage a node."""
    with Cluster(3, settings=node_settings) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def small_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Starts single-test nodes in small mode, where the compiled kernels are loaded only under load.

    Loading the kernels costs two seconds of CPU time for each start. The nodes of `shared` and of the fault suites always load
    them.
    """
    monkeypatch.setenv("TASKQUORUM_SMALL", "1")


@pytest.fixture
def cluster(node_settings: str) -> Iterator[Cluster]:
    """A new three-node cluster, for a test that kills nodes or leaves state behind that would disturb other tests."""
    with Cluster(3, settings=node_settings) as cluster:
        yield cluster


@pytest.fixture
def serving() -> Callable[[Agent], AbstractContextManager[None]]:
    """Returns a context manager that runs an agent in a background thread."""
    return agent_in_thread

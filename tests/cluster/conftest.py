"""Clusters of real processes for the tests in this folder."""

import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from taskquorum import Agent
from testkit.cluster import Cluster
from testkit.fleet import agent_in_thread


@pytest.fixture(scope="module")
def shared() -> Iterator[Cluster]:
    """One cluster for the tests of a module that break nothing."""
    with Cluster(3) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def small_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nodes that live for one test load machine code only if they get busy: it costs two seconds of processor time a start.
    Those of `shared` and of the fault suites always do."""
    monkeypatch.setenv("TASKQUORUM_SMALL", "1")


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """A cluster of its own for a test that kills."""
    with Cluster(3) as cluster:
        yield cluster


@pytest.fixture
def serving() -> Callable[[Agent], AbstractContextManager[None]]:
    """Runs an agent in a thread of its own for the length of a block."""
    return agent_in_thread

"""Fixtures, which pytest finds by the entry point `pytest11`. Every run of pytest imports this, so it imports next to nothing."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from taskquorum.testing.local_cluster import LocalCluster


@pytest.fixture
def taskquorum_cluster() -> Iterator[LocalCluster]:
    """An empty cluster of one node for this test: a `taskquorum.testing.LocalCluster`."""
    from taskquorum.testing.local_cluster import LocalCluster

    with LocalCluster() as cluster:
        yield cluster

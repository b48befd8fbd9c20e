"""The pytest fixtures, which pytest finds through the `pytest11` entry point.

Every pytest run imports this module, so it imports as little as possible.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from taskquorum.testing.local_cluster import LocalCluster


@pytest.fixture
def taskquorum_cluster() -> Iterator[LocalCluster]:
    """Provides an empty single-node `taskquorum.testing.LocalCluster` for the duration of one test."""
    from taskquorum.testing.local_cluster import LocalCluster

    with LocalCluster() as cluster:
        yield cluster

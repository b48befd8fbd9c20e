"""Provides three nodes whose links a test can cut."""

import contextlib

import pytest

from tests.support.cluster import QUICK_ELECTIONS, Cluster
from tests.support.proxy import CutProxy


@pytest.fixture
def links():
    with contextlib.closing(CutProxy()) as proxy:
        yield proxy


@pytest.fixture
def nodes(links):
    with Cluster(3, raft_address=links.address, timers=QUICK_ELECTIONS) as cluster:
        yield cluster

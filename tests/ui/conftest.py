"""One cluster at work, and one browser, for all tests of the live page."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from taskquorum import Client
from testkit.browser import browser, missing
from testkit.cluster import Cluster
from testkit.stage import at_work, fill


class Stage(NamedTuple):
    """A cluster with something in each view: `ids` of tasks by name."""

    cluster: Cluster
    ids: dict[str, str]
    chromium: Any


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    if missing():
        pytest.skip(missing())
    with Cluster(3) as cluster, browser() as chromium:
        urls = [node.url for node in cluster.nodes.values()]
        with at_work(urls), Client(urls) as client:
            yield Stage(cluster, fill(client, seconds=4), chromium)

"""Clusters of the build with failpoints; everything here is skipped where that is not built (`make build-failpoints`)."""

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from testkit.cluster import disk_directory
from trust.cluster import BUSY
from trust.failpoints import FailpointCluster, build
from trust.suite import Skip


@pytest.fixture(scope="session")
def failpoint_build() -> Path:
    """Where the build lies."""
    try:
        return build()
    except Skip as skip:
        pytest.skip(str(skip))


@pytest.fixture
def fleet(failpoint_build: Path) -> Iterator[FailpointCluster]:
    """Three nodes with failpoints, not started."""
    directory = disk_directory("taskquorum-failpoints-")
    made = FailpointCluster(directory, settings=BUSY)
    try:
        yield made
    finally:
        made.kill_all()
        shutil.rmtree(directory, ignore_errors=True)

"""Fixtures for clusters that run the build with failpoints. Without `make build-failpoints`, their tests are skipped."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.fault_suites.cluster import BUSY
from tests.fault_suites.failpoints import FailpointCluster, build
from tests.fault_suites.suite import Skip
from tests.support.cluster import disk_directory


@pytest.fixture(scope="session")
def failpoint_build() -> Path:
    """The directory of the build with failpoints."""
    try:
        return build()
    except Skip as skip:
        pytest.skip(str(skip))


@pytest.fixture
def fleet(failpoint_build: Path) -> Iterator[FailpointCluster]:
    """A three-node cluster with failpoints that is not started yet."""
    directory = disk_directory("taskquorum-failpoints-")
    made = FailpointCluster(directory, settings=BUSY)
    try:
        yield made
    finally:
        made.kill_all()
        shutil.rmtree(directory, ignore_errors=True)

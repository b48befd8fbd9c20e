"""The deployment and the workload on which the manual's recipes run."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.recipes.deployment import Deployment
from tests.cluster.recipes.workload import Workload


@pytest.fixture
def machines() -> Iterator[Deployment]:
    """A deployment that has its secrets, but no running nodes."""
    if sys.platform != "linux":
        pytest.skip("only Linux has more than one loopback address by default")
    with Deployment() as deployment:
        deployment.create_secrets()
        yield deployment


@pytest.fixture
def deployment(machines: Deployment) -> Deployment:
    """A deployment of three running nodes."""
    machines.start_all()
    return machines


@pytest.fixture
def workload(deployment: Deployment, tmp_path: Path) -> Iterator[Workload]:
    """A client and one running agent, which know the addresses of the first three nodes."""
    with Workload(tmp_path, deployment.servers, deployment.create_token(), deployment.ca) as workload:
        workload.start_agent()
        yield workload

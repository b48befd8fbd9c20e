"""Partitions a cluster of containers with `docker network disconnect` or `docker pause`.

Each run isolates one of three nodes, often the leader, and applies the checks in tests/fault_suites/partitioned.py. A paused node
sends no responses at all.
"""

import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.fault_suites import docker
from tests.fault_suites.docker import DockerCluster
from tests.fault_suites.links import Partition, both
from tests.fault_suites.partitioned import HOLD_S, look_at, run_partition
from tests.fault_suites.probes import Probes
from tests.fault_suites.renewed import renewed
from tests.fault_suites.suite import Counts, RunOne, Suite


def run_one(cluster: DockerCluster, seed: int) -> Counts:
    """Runs one partition. Odd seeds disconnect a container, and even seeds pause one."""
    choice = random.Random(seed)
    names = sorted(cluster.nodes)
    victim = cluster.leader().name if choice.random() < 0.5 else choice.choice(names)
    rest = [name for name in names if name != victim]
    shape = "disconnect" if seed % 2 else "pause"
    part = Partition(shape, tuple(names), both([victim], rest))
    cut = False

    def break_links(probes: Probes) -> tuple[float, float]:
        nonlocal cut
        begun = next(iter(probes.ledger.acks.values())).task_id
        began = time.monotonic()
        cut = True
        (cluster.disconnect if shape == "disconnect" else cluster.pause)(victim)
        cut_at = time.monotonic()
        if shape == "disconnect":
            probes.hold(HOLD_S + probes.stall_s)
            look_at(cluster.nodes[victim], begun)
        else:
            # `docker pause` is slow. The paused node must acknowledge nothing from the moment the command returns.
            probes.hold(choice.uniform(0.5, HOLD_S) + cut_at - began)
        mended_at = time.monotonic()
        mend()
        return cut_at, mended_at

    def mend() -> None:
        nonlocal cut
        if cut:
            (cluster.connect if shape == "disconnect" else cluster.unpause)(victim)
            cut = False

    return run_partition(cluster, part, f"docker-{seed}", break_links, mend=mend)


@contextmanager
def session(directory: Path) -> Iterator[RunOne]:
    """Shares one cluster between many partitions."""
    docker.need()
    with renewed(directory, DockerCluster, run_one) as one:
        yield one


SUITE = Suite(name="docker", title="containers disconnected from their network or paused", full=100, cut=2, session=session)

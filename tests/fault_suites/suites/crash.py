"""Crashes a node at each failpoint, as leader and as follower, and kills nodes with `kill -9` at random moments.

Four of every five seeds take the next case in `tests/fault_suites/crashes.py`. The fifth kills one, two or all nodes. A crash at
a failpoint has its own exit code, which proves that the failpoint was reached. A new cluster is created for the failpoints that
are reached only during bootstrap.
"""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.fault_suites.cluster import BUSY, PORTS
from tests.fault_suites.crashes import CASES, Reach, actions
from tests.fault_suites.failpoints import FailpointCluster
from tests.fault_suites.suite import Counts, RunOne, Suite
from tests.fault_suites.verify import Load, verify

KILL_EVERY = 5
# First port of the temporary clusters that run next to the long-lived cluster.
FOUND_PORTS = PORTS + 100


def case_of(seed: int) -> int | None:
    """Returns the index in `CASES` that a seed selects, or None for a random kill."""
    return None if seed % KILL_EVERY == 0 else (seed - seed // KILL_EVERY - 1) % len(CASES)


def kill(cluster: FailpointCluster, load: Load, choice: random.Random) -> None:
    """Kills one, two or all nodes with SIGKILL, and restarts them."""
    victims = choice.sample(list(cluster.nodes.values()), choice.choice((1, 1, 1, 2, 3)))
    load.wait_for(choice.randrange(1, 100))
    for node in victims:
        node.kill()
    for node in victims:
        cluster.start_with(node)
    cluster.wait_back()


def found(place: str, what: str, seed: int, workdir: Path) -> Counts:
    """Creates a new cluster in which one node crashes during its first start, and checks that the cluster recovers."""
    run = f"crash-{seed}"
    victim = f"node-{seed % 3 + 1}"
    cluster = FailpointCluster(workdir / "cluster", settings=BUSY, ports=FOUND_PORTS)
    try:
        for name, node in cluster.nodes.items():
            cluster.start_with(node, f"{place}={what}" if name == victim else "")
        cluster.wait_crashed(cluster.nodes[victim])
        cluster.start_with(cluster.nodes[victim])
        cluster.wait_back()
        with Load(cluster, run, seed, clients=4, rate=200) as load:
            load.wait_for(20)
        return verify(cluster, load.ledger, run)
    finally:
        cluster.kill_all()


def run_one(cluster: FailpointCluster, seed: int, workdir: Path) -> Counts:
    """Crashes a node under load and checks that no acknowledged write is lost."""
    choice = random.Random(seed)
    case = case_of(seed)
    if case is not None and CASES[case][0].name == "found":
        trigger, place, _ = CASES[case]
        return found(place, actions(trigger, choice), seed, workdir) | {"shape": "at a place, founding"}
    run = f"crash-{seed}"
    with Load(cluster, run, seed, clients=8, rate=400) as load:
        load.wait_for(20)
        if case is None:
            kill(cluster, load, choice)
            shape = "kill -9"
        else:
            trigger, place, role = CASES[case]
            Reach(cluster, load, choice).crash(trigger, place, role)
            shape = f"at a place, {role}"
        load.wait_for(20)
    return verify(cluster, load.ledger, run) | {"shape": shape}


@contextmanager
def session(directory: Path) -> Iterator[RunOne]:
    """Shares one cluster with failpoints between all runs."""
    with FailpointCluster(directory / "cluster", settings=BUSY) as cluster:
        yield lambda seed, workdir: run_one(cluster, seed, workdir)


SUITE = Suite(name="crash", title="crashes at each failpoint, and `kill -9`", full=500, cut=12, session=session)

"""Partitions nodes in network namespaces, and checks that only the nodes connected to a quorum make progress.

Each run applies one partition to five nodes, with the checks in tests/fault_suites/partitioned.py. The shape is full, one-way,
bridge, ring or flap. A flapping partition is cut and healed once a second, and may raise the term by at most one per flap.

SDK agents work during every partition (tests/fault_suites/work.py). Each shape leaves a node that is linked to a quorum, and the
agents can reach every node, so all of them must keep their leases and go on completing tasks.
"""

import random
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.fault_suites.links import SHAPES, Partition, partition
from tests.fault_suites.partitioned import ELECTION_TIMEOUT_S, LEADER_S, look_at, run_partition
from tests.fault_suites.probes import Probes
from tests.fault_suites.renewed import renewed
from tests.fault_suites.suite import Counts, RunOne, Suite, Violation
from tests.fault_suites.work import Work
from tests.support import netns
from tests.support.netns import NetnsCluster

NODES = 5
FLAPS = 3
# Duration of a partition. An agent that stayed on a cut-off node would lose its lease of 4 s, even if an election came first.
HOLD_S = 8.0
# Time limit for every agent to complete a task again. A cut-off node needs two election timeouts to send its agents away.
GAP_S = LEADER_S + 2 * ELECTION_TIMEOUT_S


def _break(cluster: NetnsCluster, probes: Probes, part: Partition) -> tuple[float, float]:
    """Cuts and heals the links. Returns the times of the first cut and the last heal."""
    begun = next(iter(probes.ledger.acks.values())).task_id
    network = cluster.network
    if part.shape == "flap":
        cut_at = time.monotonic()
        for _ in range(FLAPS):
            network.cut(part.cuts)
            probes.hold(0.5)
            network.cut(())
            probes.hold(0.5)
        return cut_at, time.monotonic()
    network.cut(part.cuts)
    # Take the time after the command returns, because packets can still pass while it runs.
    cut_at = time.monotonic()
    probes.hold(HOLD_S + probes.stall_s)
    for name in sorted(part.cut_off):
        look_at(cluster.nodes[name], begun)
    mended_at = time.monotonic()
    network.cut(())
    return cut_at, mended_at


def run_one(cluster: NetnsCluster, seed: int) -> Counts:
    """Runs one partition, whose shape the seed selects."""
    shape = SHAPES[seed % len(SHAPES)]
    flaps = FLAPS if shape == "flap" else 0
    mend = lambda: cluster.network.cut(())  # noqa: E731
    run = f"partition-{seed}"
    part = partition(shape, sorted(cluster.nodes), cluster.leader().name, random.Random(seed))
    folder = cluster.directory / run
    folder.mkdir()
    first = cluster.nodes[min(part.cut_off or part.names)]
    with Work(cluster, run, folder, client_starts_at=first) as work:
        moments: list[float] = []

        def break_links(probes: Probes) -> tuple[float, float]:
            cut_at, mended_at = _break(cluster, probes, part)
            moments.extend((cut_at, mended_at))
            # The nodes' states can be compared only when no more tasks arrive.
            work.stream.stop_submitting()
            return cut_at, mended_at

        counts = run_partition(cluster, part, run, break_links, flaps, mend)
        cut_at, mended_at = moments
        try:
            work.finish()
            return counts | work.judge(cut_at, mended_at, GAP_S)
        except Violation as violation:
            raise Violation(f"{violation} ({shape}: {part.text()})") from violation


@contextmanager
def session(directory: Path) -> Iterator[RunOne]:
    """Shares one cluster between many partitions."""
    netns.need()
    with renewed(directory, lambda place: NetnsCluster(place, NODES), run_one) as one:
        yield one


SUITE = Suite(
    name="partition",
    title="partitions of five hosts (network namespaces) while agents work",
    full=100 * len(SHAPES),
    cut=2 * len(SHAPES),
    session=session,
)

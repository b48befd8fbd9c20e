"""Shares one cluster between many runs of a suite, and replaces it periodically so that its state stays small."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.fault_suites.suite import Counts, RunOne
from tests.support.cluster import Cluster

RUNS_A_CLUSTER = 60


@contextmanager
def renewed[C: Cluster](directory: Path, make: Callable[[Path], C], run_one: Callable[[C, int], Counts]) -> Iterator[RunOne]:
    """Yields a function that calls `run_one(cluster, seed)` on a running cluster.

    The cluster is created with `make`, replaced after every `RUNS_A_CLUSTER` runs, and stopped when the context exits.
    """
    running: list[C] = []
    used = 0

    def stop() -> None:
        while running:
            running.pop().stop()

    def one(seed: int, _: Path) -> Counts:
        nonlocal used
        if not running or used == RUNS_A_CLUSTER:
            stop()
            place = directory / f"cluster-{seed}"
            place.mkdir()
            # Store the cluster before starting it, so that it is also stopped if the start fails.
            running.append(make(place))
            running[0].start()
            used = 0
        used += 1
        return run_one(running[0], seed)

    try:
        yield one
    finally:
        stop()

"""Kills the leader with SIGKILL under load, and checks that no acknowledged write is lost and that writes resume quickly.

Recovery time runs from the signal to the first acknowledgement of a write that was *sent* after it, because the old leader may
have committed earlier writes. Run `python -m tests.fault_suites.suites.leader_kill` to print the median and maximum recorded
times.
"""

import statistics
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.fault_suites import results
from tests.fault_suites.cluster import SuiteCluster
from tests.fault_suites.suite import Counts, RunOne, Suite
from tests.fault_suites.verify import Load, verify

P50_S = 0.8
LONGEST_S = 2.0


def run_one(cluster: SuiteCluster, seed: int) -> Counts:
    """Kills the leader under load, measures the recovery time, restarts the node and checks all writes."""
    run = f"leader-kill-{seed}"
    with Load(cluster, run, seed, clients=4, rate=200) as load:
        load.wait_for(50)
        leader = cluster.leader()
        killed = leader.kill()
        recovery_s = load.first_sent_after(killed).at - killed
        load.wait_for(20)
        cluster.restart(leader)
        load.wait_for(20)
    counts = verify(cluster, load.ledger, run)
    counts |= {"within_p50": int(recovery_s <= P50_S), "within_longest": int(recovery_s <= LONGEST_S)}
    return counts | {"recovery_s_max": round(recovery_s, 3)}


@contextmanager
def session(directory: Path) -> Iterator[RunOne]:
    """Shares one cluster between all runs."""
    with SuiteCluster(directory) as cluster:
        yield lambda seed, _: run_one(cluster, seed)


SUITE = Suite(name="leader_kill", title="the leader is killed under load", full=50, cut=3, session=session)


def main() -> None:
    """Prints the recovery times of the recorded runs."""
    times = [line["counts"]["recovery_s_max"] for line in results.lines(results.OUT, SUITE.name) if line["result"] == "ok"]
    if not times:
        print("No runs are recorded. Run `python -m tests.fault_suites run leader_kill` first.")
        return
    print(
        f"leader kill -9 → writes accepted again, {len(times)} kills: p50 {statistics.median(times):.2f} s "
        f"(≤ {P50_S}), longest {max(times):.2f} s (≤ {LONGEST_S:g})"
    )


if __name__ == "__main__":
    main()

"""Runs one network partition while clients write to every node, and checks the cluster's behaviour.

While links are cut:

- Writes are acknowledged again within 3 s if any node is linked to a quorum.
- A cut-off node acknowledges nothing. From two election timeouts after the cut, it rejects writes immediately.

After the links are healed:

- Every node accepts writes again, and all nodes have the same state.
- No acknowledged write is missing or duplicated, and no rejected write is present.

Each time limit is extended by the longest time that the clients or a node's thread had to wait for a CPU. The runs that met the 3
s limit without this allowance are counted separately.
"""

import itertools
import time
from collections.abc import Callable

from tests.fault_suites import starved
from tests.fault_suites.links import Partition
from tests.fault_suites.probes import Probes
from tests.fault_suites.suite import Counts, Violation
from tests.fault_suites.verify import held, status_of, verify
from tests.support.cluster import Cluster, Node

ELECTION_TIMEOUT_S = 1.0
LEADER_S = 3.0
# Duration of a partition. It is long enough to observe a node two election timeouts after the cut.
HOLD_S = 2 * ELECTION_TIMEOUT_S + 0.7
# A rejection counts as immediate if it arrives within this time.
REFUSAL_S = 0.4
MENDED_S = 15.0

# A function that cuts and heals links. It returns the monotonic times of the first cut and the last heal.
Break = Callable[[Probes], tuple[float, float]]


def _term(cluster: Cluster, names: set[str]) -> int:
    views = [status_of(cluster.nodes[name]) for name in names]
    return max((int(str(view["term"])) for view in views if view is not None), default=0)


def look_at(node: Node, task_id: str) -> None:
    """Checks that a cut-off node serves local reads and rejects linearizable reads."""
    path = f"/tasks/distributed/{task_id}"
    local = node.call("GET", f"{path}?consistency=local", timeout_s=3.0)
    if local.status != 200:
        raise Violation(f"{node.name} is cut off and failed a local read: {local.status} {local.raw[:200]!r}")
    began = time.monotonic()
    try:
        read = node.call("GET", path, timeout_s=3.0)
    except TimeoutError:
        raise Violation(f"{node.name} is cut off but did not reject a linearizable read within 3 s") from None
    if read.status != 503:
        seconds = time.monotonic() - began
        raise Violation(
            f"{node.name} is cut off but responded to a linearizable read with {read.status}, not 503, after {seconds:.2f} s"
        )


def _judge_cut_off(probes: Probes, part: Partition, cut_at: float, mended_at: float, waited_s: float) -> int:
    """Returns the number of writes that cut-off nodes rejected. Raises `Violation` if a node accepted one or was too slow."""
    refused = 0
    late_at = cut_at + 2 * ELECTION_TIMEOUT_S + waited_s
    for attempt in probes.attempts:
        if attempt.node not in part.cut_off or not cut_at <= attempt.sent_at or attempt.ended_at >= mended_at:
            continue
        when = f"{attempt.sent_at - cut_at:.2f} s after the cut"
        if attempt.acknowledged:
            raise Violation(f"{attempt.node} is cut off and acknowledged {attempt.key}, sent {when} ({part.text()})")
        refused += attempt.refused
        took = attempt.ended_at - attempt.sent_at
        if attempt.sent_at >= late_at and (not attempt.refused or took > REFUSAL_S + waited_s):
            said = f"{attempt.status} {attempt.code}" if attempt.status else "nothing"
            raise Violation(
                f"{attempt.node} is cut off and must reject writes immediately, but returned {said} after {took:.2f} s for "
                f"a write sent {when} ({part.text()})"
            )
    return refused


def _longest_gap(probes: Probes, cut_at: float, mended_at: float) -> float:
    """Returns the longest time without an acknowledgement during the partition."""
    times = sorted(a.ended_at for a in probes.attempts if a.acknowledged and cut_at <= a.ended_at < mended_at)
    moments = [cut_at, *times, mended_at]
    return max(later - earlier for earlier, later in itertools.pairwise(moments))


def run_partition(
    cluster: Cluster, part: Partition, run: str, break_links: Break, flaps: int = 0, mend: Callable[[], None] = lambda: None
) -> Counts:
    """Partitions the cluster by calling `break_links`, checks the outcome and returns the counts.

    `flaps` is the number of half-second cuts that `break_links` makes. If it is not zero, the behaviour of cut-off nodes is not
    checked. `mend` is always called, even after an error.
    """
    names = set(cluster.nodes)
    if not part.leaders:
        raise AssertionError(f"no node of {part.text()} is linked to a quorum")
    with Probes(cluster.nodes.values(), run) as probes:
        probes.wait(lambda: probes.acknowledged_by(names, 0.0), "every node acknowledges a write", MENDED_S)
        term = _term(cluster, names)
        delays = starved.delays(cluster.nodes.values())
        try:
            cut_at, mended_at = break_links(probes)
        finally:
            mend()
        waited_s = max(probes.stall_s, starved.longest(delays, starved.delays(cluster.nodes.values())))
        grown = _term(cluster, names) - term
        try:
            probes.wait(lambda: probes.acknowledged_by(names, mended_at), "every node acknowledges a write again", MENDED_S)
        except TimeoutError as error:
            raise Violation(f"{error} after {part.shape}: {part.text()}") from error
        healed_s = time.monotonic() - mended_at
    unknown = probes.settle()
    gap_s = _longest_gap(probes, cut_at, mended_at)
    if gap_s > LEADER_S + waited_s:
        raise Violation(f"nothing was acknowledged for {gap_s:.2f} s although {sorted(part.leaders)} can lead: {part.text()}")
    if flaps and grown > flaps:
        raise Violation(f"{flaps} flaps raised the term by {grown}: {part.text()}")
    refused = 0 if flaps else _judge_cut_off(probes, part, cut_at, mended_at, waited_s)
    counts = verify(cluster, probes.ledger, run)
    nothing_done = {a.key for a in probes.attempts if a.refused} - set(probes.ledger.acks)
    done = nothing_done & set(held(cluster.leader(), run).keys)
    if done:
        raise Violation(f"these writes were rejected but are stored: {sorted(done)[:5]}")
    counts |= {"shape": part.shape, "refused": refused, "retried": unknown, "terms": grown}
    counts["within_3_s"] = int(gap_s <= LEADER_S)
    worst = {"gap_s_max": gap_s, "healed_s_max": healed_s, "machine_s_max": waited_s}
    return counts | {name: round(seconds, 3) for name, seconds in worst.items()}

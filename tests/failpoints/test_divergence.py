"""Tests a forced divergence on real nodes: one replica skips a command that the others apply.

The exchange of state hashes detects the divergence within seconds. The diverged node fences itself, moves its state aside and
installs a snapshot from the others. Afterwards it has every acknowledged write.
"""

import pytest

from tests.fault_suites.failpoints import FailpointCluster
from tests.fault_suites.verify import Load, status_of, verify
from tests.support.cluster import Node
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(180)]


def fences(node: Node) -> int:
    """Returns how many times the node's process has fenced itself, according to its metrics."""
    answer = node.try_call("GET", "/metrics")
    lines = answer.raw.decode().splitlines() if answer is not None else []
    return sum(int(float(line.rsplit(" ", 1)[1])) for line in lines if line.startswith("taskquorum_fences"))


def agrees(node: Node) -> bool:
    """Returns whether the node reports that all replicas have the same state hash."""
    status = status_of(node)
    return status is not None and status["state_hash"]["agrees"] is True


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_a_diverged_replica_fences_itself_and_is_rebuilt(fleet: FailpointCluster, role: str) -> None:
    fleet.start()
    run = f"divergence-{role}"
    with Load(fleet, run, clients=4, rate=100) as load:
        load.wait_for(50)
        victim = fleet.leader() if role == "leader" else fleet.follower()
        # Until the divergence is detected, a diverged leader would treat the retry of a skipped command as a new command. Pause
        # the load so that no client retries during that time.
        with load.paused():
            fleet.set(victim, "machine::machine::invariant", "1*return(skip)")
            fleet.leader().call("POST", "/tasks/distributed", {"task_type": "planted"})
            until(lambda: fences(victim) == 1, f"{victim.name} has fenced itself", 30)
        load.wait_for(50)
        fleet.wait_back(victim)
    # The other nodes remember the diverged hash until the node sends its next one, which needs no further write.
    until(lambda: all(agrees(node) for node in fleet.nodes.values()), "every node reports matching hashes", 30)
    # The rebuilt node must have the same history as the others, not only the same state.
    counts = verify(fleet, load.ledger, run)
    assert counts["lost"] == counts["doubled"] == 0
    answer = victim.call("POST", "/cluster/verify", {"timeout_ms": 10_000}).body
    assert answer["complete"] and answer["agrees"] and len(answer["nodes"]) == 3
    (kept,) = until(
        lambda: victim.call("GET", "/cluster/status").body["kept_aside"], "the diverged state is closed and moved aside"
    )
    aside = fleet.directory / victim.name / kept
    assert list(aside.glob("state-*/CURRENT")), "the diverged state must be kept for analysis"
    assert (aside / "REASON").read_text()
    assert sum(fences(node) for node in fleet.nodes.values()) == 1, "no other node may fence itself"
    # On a busy machine the cluster can be between two leaders.
    [conflicts] = until(lambda: [one for one in [victim.call("GET", "/conflicts?kind=state")] if one.status != 503], "a leader")
    assert conflicts.status == 200, conflicts.body
    [record] = conflicts.body["items"]
    assert (record["subject"], record["why"]) == (f"node/{victim.name}", "the majority's state counts")

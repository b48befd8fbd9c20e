"""Tests that a panic in a vital thread aborts the process, and that all nodes reject a bad command and keep running.

See invariants.md: abort-on-panic, refuse-invariant-breach.
"""

import signal

import pytest

from tests.fault_suites.failpoints import FailpointCluster
from tests.fault_suites.verify import Load, converged, verify
from tests.support.waiting import until

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(
    ("place", "thread"),
    [
        ("runtime::raft_thread::step", "raft"),
        ("runtime::apply_thread::step_before", "apply"),
        ("runtime::log_writer::append_before", "log"),
        ("transport::conn::read", "raft"),
    ],
)
def test_a_panic_aborts_the_process(fleet: FailpointCluster, place: str, thread: str) -> None:
    """A panic in a thread of the leader causes SIGABRT and is logged with the thread's name. The cluster loses no write."""
    fleet.start()
    with Load(fleet, "panic", clients=4, rate=200) as load:
        load.wait_for(20)
        leader = fleet.leader()
        fleet.set(leader, place, "1*panic")
        assert leader.wait_ended() == -signal.SIGABRT
        assert f"the {thread} thread panicked" in leader.log.read_text()
        load.wait_for(20)
        fleet.restart(leader)
        load.wait_for(20)
    assert verify(fleet, load.ledger, "panic")["lost"] == 0


def test_a_command_that_breaks_an_invariant_is_refused_everywhere(fleet: FailpointCluster) -> None:
    """Every node treats the same commands as invariant breaches, because all of them count commands from the first log entry.

    The client gets 500 `internal_invariant`, each node saves the commands' bytes, and the replicas stay identical.
    """
    # The first 40 commands include those of the startup. After them, a breach can still fall on one of the leader's own commands,
    # such as a hash check. So there are ten breaches, spread over the submits.
    breaches = 10
    for node in fleet.nodes.values():
        fleet.start_with(node, "machine::machine::invariant=40*off" + "->1*return(breach)->6*off" * breaches)
    fleet.wait_ready()
    answers = [fleet.leader().call("POST", "/tasks/distributed", {"task_type": "t"}) for _ in range(120)]
    refused = [answer.body for answer in answers if answer.status != 202]
    assert {(answer["status"], answer["code"]) for answer in refused} == {(500, "internal_invariant")}
    assert len(refused) <= breaches
    until(lambda: converged(fleet.nodes.values()), "all nodes have the same applied index")
    saved = []
    for node in fleet.nodes.values():
        assert node.alive
        kept = {file.name: file.read_bytes() for file in (fleet.data[node.name] / "quarantine").iterdir()}
        assert len(kept) == breaches, "each command's bytes must be kept for analysis"
        assert all(kept.values())
        assert "would have broken an invariant" in node.log.read_text()
        saved.append(kept)
    assert saved[0] == saved[1] == saved[2]

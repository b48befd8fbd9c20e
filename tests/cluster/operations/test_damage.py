"""Tests damaged data directories. One damaged node is repaired from the others, and a damaged majority stops safely.

The tests break the checksums of both slots of the witness file. Without that file, a node cannot know how much of the log it has
acknowledged, so it must not vote.
"""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import QUICK_ELECTIONS, Cluster, Node
from tests.support.ports import free_ports
from tests.support.waiting import until

KEYS = 30


def write_keys(node: Node) -> None:
    for number in range(KEYS):
        answer = node.call("PUT", f"/state/key-{number}", {"value": number})
        assert answer.status in (200, 201), answer.raw


def check_keys(node: Node) -> None:
    for number in range(KEYS):
        answer = node.call("GET", f"/state/key-{number}?consistency=local")
        assert (answer.status, answer.body.get("value")) == (200, number)


def damage_witness(data: Path) -> None:
    path = data / "witness"
    raw = bytearray(path.read_bytes())
    # Flip the first byte after each slot's header. A slot that was written only once holds just two bytes.
    for at in (12, 4096 + 12):
        raw[at] ^= 1
    path.write_bytes(raw)


def fenced_or_waiting(node: Node) -> str:
    answer = node.try_call("GET", "/cluster/status")
    return str(answer.body["waiting"] or "") if answer is not None and answer.status == 200 else ""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """A cluster with ports below the ephemeral range, so that no other process takes the port of a stopped node."""
    with Cluster(3, ports=free_ports(6, preferred=24_400), timers=QUICK_ELECTIONS) as running:
        yield running


def test_a_node_with_a_damaged_log_rejoins_automatically(cluster: Cluster) -> None:
    leader = cluster.leader()
    write_keys(leader)
    victim = cluster.follower()
    data = cluster.directory / victim.name
    victim.kill()
    damage_witness(data)
    cluster.restart(victim)
    said = victim.log.read_text()
    assert "both slots of the witness file are corrupted" in said
    status = victim.call("GET", "/cluster/status").body
    (kept,) = status["kept_aside"]
    assert (data / kept / "witness").exists() and (data / kept / "log" / "CURRENT").exists()
    until(
        lambda: (
            victim.call("GET", "/cluster/status").body["applied_index"]
            >= leader.call("GET", "/cluster/status").body["applied_index"]
        ),
        "the repaired node has caught up",
    )
    check_keys(victim)
    # A verification waits only for the members that this node can already reach.
    quorum = until(lambda: _quorum_of_three(victim), "three voters")
    assert quorum["healthy"] == 3
    answer = victim.call("POST", "/cluster/verify", {"timeout_ms": 10_000}).body
    assert answer["complete"] and answer["agrees"] and len(answer["nodes"]) == 3


def _quorum_of_three(node: Node) -> dict[str, int] | None:
    quorum = node.call("GET", "/cluster/status").body["quorum"]
    return quorum if quorum["voters"] == 3 and quorum["healthy"] == 3 else None


@pytest.mark.slow
def test_a_node_without_its_state_keeps_its_identity(cluster: Cluster) -> None:
    leader = cluster.leader()
    write_keys(leader)
    victim = cluster.follower()
    data = cluster.directory / victim.name
    victim.kill()
    (state,) = data.glob("state-*")
    (state / "CURRENT").write_bytes(b"")
    cluster.restart(victim)
    assert "CURRENT" in victim.log.read_text()
    (kept,) = victim.call("GET", "/cluster/status").body["kept_aside"]
    assert (data / kept / state.name).exists()
    until(lambda: _quorum_of_three(victim), "three voters")
    answer = victim.call("POST", "/cluster/verify", {"timeout_ms": 10_000}).body
    assert answer["complete"] and answer["agrees"]
    check_keys(victim)


@pytest.mark.slow
def test_a_damaged_majority_stops_safely_and_recovers_from_its_original_files(cluster: Cluster, tmp_path: Path) -> None:
    write_keys(cluster.leader())
    damaged = list(cluster.nodes.values())[1:]
    for node in damaged:
        node.kill()
        shutil.copytree(cluster.directory / node.name, tmp_path / node.name)
        damage_witness(cluster.directory / node.name)
    for node in damaged:
        node.start()
    for node in damaged:
        until(
            lambda node=node: "put their original files back" in fenced_or_waiting(node),
            f"{node.name} reports how to recover",
            60,
        )
        assert node.call("GET", "/readyz").status == 503
        assert list((cluster.directory / node.name).glob("damaged-*/log/CURRENT")), "the damaged files must be kept"
    sound = cluster.nodes["node-1"]
    until(lambda: sound.call("GET", "/cluster/status").body["leader"] is None, "there is no leader")
    for node in damaged:
        node.kill()
        data = cluster.directory / node.name
        for path in [*data.glob("state-*"), data / "log"]:
            shutil.rmtree(path, ignore_errors=True)
        shutil.copytree(tmp_path / node.name, data, dirs_exist_ok=True, ignore=shutil.ignore_patterns("LOCK"))
        node.start()
    cluster.wait_ready()
    for node in cluster.nodes.values():
        until(
            lambda node=node: node.call("GET", f"/state/key-{KEYS - 1}?consistency=local").status == 200,
            "the node has applied all writes",
        )
        check_keys(node)

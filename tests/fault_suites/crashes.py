"""Procedures that drive a node to each failpoint, for the `crash` suite and the test that every failpoint is reachable."""

import json
import random
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from taskquorum_server._native import inspect_directory
from tests.fault_suites.failpoints import CRASH, FailpointCluster
from tests.fault_suites.verify import Load, status_of
from tests.support.cluster import Node
from tests.support.waiting import until

# For a failpoint that is hit many times a second under load, the crash happens at one of this many first hits.
HOT = 100
LEADER, FOLLOWER = "leader", "follower"
BOTH = (LEADER, FOLLOWER)
_APPEND_BEGINS, _APPEND_ENDS = "runtime::log_writer::append_before", "runtime::log_writer::ack_after"


@dataclass(frozen=True)
class Trigger:
    """A named procedure, the failpoints (`places`) that it reaches, and the roles in which a node reaches them."""

    name: str
    roles: tuple[str, ...]
    places: tuple[str, ...]
    # Minimum number of hits per run. The crash is placed at a random one of these hits.
    often: int = 1


def _places(prefix: str, names: str) -> tuple[str, ...]:
    return tuple(f"{prefix}::{name}" for name in names.split())


_LOG = "store::log"
TRIGGERS = (
    Trigger("load", BOTH, _places("runtime::raft_thread", "step persisted ready complete_before"), HOT),
    Trigger("load", BOTH, _places("transport::conn", "read write"), HOT),
    Trigger("load", BOTH, _places("runtime::log_writer", "append_before ack_before ack_after"), HOT),
    Trigger("load", BOTH, _places("runtime::apply_thread", "step_before written told"), HOT),
    Trigger("load", BOTH, _places(_LOG, "write_before skip_sync written_unsynced write_after"), HOT),
    Trigger("load", BOTH, _places("store::state", "write_before write_after"), HOT),
    Trigger("load", BOTH, ("machine::machine::invariant",), HOT),
    Trigger("load", BOTH, _places(_LOG, "hard_state"), 3),
    Trigger("load", BOTH, _places("store::witness", "save_before written_unsynced save_after skip_save"), 3),
    Trigger("load", BOTH, _places("store::state", "flush_before flush_after")),
    Trigger("load", BOTH, _places(_LOG, "truncate_before truncate_after")),
    Trigger("load", (FOLLOWER,), ("runtime::raft_thread::forward",), HOT),
    Trigger("peer", BOTH, (*_places("transport::dial", "connect connected"), *_places("transport::net", "accepted hello"))),
    Trigger("start", BOTH, ("runtime::service::opened", "runtime::apply_thread::session_opened")),
    Trigger("stop", BOTH, ("runtime::raft_thread::stop", *_places("runtime::service", "stop_unflushed stopped"))),
    Trigger("transfer", (LEADER,), ("runtime::raft_thread::transfer",)),
    Trigger("election", (FOLLOWER,), ("runtime::raft_thread::leader_changed",)),
    Trigger("conflict", (LEADER,), (f"{_LOG}::tail_cut",)),
    Trigger("checkpoint", BOTH, _places("store::state", "checkpoint_before checkpoint_copied checkpoint_after")),
    Trigger("checkpoint", BOTH, _places("runtime::disk_thread", "checkpoint_unnamed checkpoint_named")),
    Trigger("send", (LEADER,), _places("runtime::snapshot_out", "offer_before chunk_sent sent")),
    Trigger("install", (FOLLOWER,), _places("runtime::snapshot_in", "begun chunk received verified")),
    Trigger(
        "install", (FOLLOWER,), ("store::directory::remove_before", *_places("store::incoming", "made sync_before synced named"))
    ),
    Trigger("install", (FOLLOWER,), _places(_LOG, "install_before install_written install_after")),
    Trigger(
        "install", (FOLLOWER,), _places("runtime::apply_thread", "install_before install_loaded install_switched install_after")
    ),
    Trigger("found", (FOLLOWER,), _places("store::directory", "make_log_before log_made base_written make_log_after")),
    Trigger("found", (FOLLOWER,), _places(_LOG, "identity_before identity_after")),
    Trigger("found", (FOLLOWER,), _places("runtime::raft_thread", "bootstrap_before bootstrap_saved bootstrap_after")),
    Trigger("found", (FOLLOWER,), _places("runtime::apply_thread", "bootstrap_before bootstrap_after")),
)
# The (trigger, failpoint, role) of every test case, in the order in which seeds select them.
CASES = tuple((trigger, place, role) for trigger in TRIGGERS for place in trigger.places for role in trigger.roles)


def node_of(cluster: FailpointCluster, role: str, choice: random.Random) -> Node:
    """Returns the leader or a random follower, depending on `role`."""
    leader = cluster.leader()
    return leader if role == LEADER else choice.choice([node for node in cluster.nodes.values() if node is not leader])


def actions(trigger: Trigger, choice: random.Random) -> str:
    """Returns the failpoint actions that crash the node at a random one of the first `trigger.often` hits."""
    skip = choice.randrange(trigger.often)
    return f"{skip}*off->1*{CRASH}" if skip else f"1*{CRASH}"


def behind(cluster: FailpointCluster, load: Load, node: Node) -> None:
    """Kills a node and waits until the leader has truncated the entries that it lacks, so that it will need a snapshot."""
    # Let the node catch up before it is killed. After sending it a snapshot, the leader does not truncate its log until then.
    _wait_for_truncation(cluster.leader())
    node.kill()
    _wait_for_truncation(cluster.leader())


def _wait_for_truncation(leader: Node) -> None:
    """Waits until the leader has truncated its log past the entry that is last at the time of the call."""
    view = status_of(leader)
    assert view is not None

    def cut() -> bool:
        seen = status_of(leader)
        return seen is not None and int(str(seen["base_index"])) > int(str(view["last_index"]))

    until(cut, f"{leader.name} has truncated its log past index {view['last_index']}", 40.0)


def _last_on_disk(cluster: FailpointCluster, node: Node) -> int:
    return int(json.loads(inspect_directory(str(cluster.data[node.name]), 1))["log"]["last_index"])


@contextmanager
def cut_off(cluster: FailpointCluster, load: Load, leader: Node) -> Iterator[None]:
    """Leaves the leader dead with log entries that no other node has, while the followers run.

    An uncommitted entry is not enough, because it may be on a follower's disk or not yet on the leader's. The followers therefore
    stop writing before the entry is proposed, and the leader is killed only after it has written all that it has. The load is
    paused inside the context, so that the followers do not truncate their logs past the conflict.
    """
    others = [node for node in cluster.nodes.values() if node is not leader]

    def has_written_everything() -> bool:
        view, hits = status_of(leader), cluster.hits(leader)
        return view is not None and not view["leader_is_self"] and hits[_APPEND_BEGINS] == hits[_APPEND_ENDS]

    with load.paused():
        for node in others:
            cluster.set(node, _APPEND_BEGINS, "pause")
        leader.try_call("POST", "/tasks/distributed", {"task_type": "never-committed"}, timeout_s=1.0)
        for node in others:
            node.kill()
        until(has_written_everything, f"{leader.name} has stepped down and written its log")
        leader.kill()
        replicated = max(_last_on_disk(cluster, node) for node in others)
        assert _last_on_disk(cluster, leader) > replicated, f"{leader.name} has no entry that the others lack"
        for node in others:
            cluster.start_with(node)
        cluster.wait_back(*others)
        yield


class Reach:
    """The procedures that crash a node at a failpoint. Each procedure leaves all nodes running again."""

    def __init__(self, cluster: FailpointCluster, load: Load, choice: random.Random) -> None:
        self.cluster = cluster
        self.load = load
        self.choice = choice

    def crash(self, trigger: Trigger, place: str, role: str) -> None:
        """Crashes a node with the given role at the failpoint `place`, and restarts it."""
        ways: dict[str, Callable[[Node, str, str], None]] = {
            "load": self._load,
            "peer": self._peer,
            "start": self._start,
            "stop": self._stop,
            "transfer": self._transfer,
            "election": self._election,
            "conflict": self._conflict,
            "checkpoint": self._checkpoint,
            "send": self._send,
            "install": self._install,
        }
        node = node_of(self.cluster, role, self.choice)
        ways[trigger.name](node, place, actions(trigger, self.choice))

    def _load(self, node: Node, place: str, what: str) -> None:
        self.cluster.set(node, place, what)
        self.cluster.wait_crashed(node)
        self.cluster.restart(node)

    def _peer(self, node: Node, place: str, what: str) -> None:
        peer = self.choice.choice([other for other in self.cluster.nodes.values() if other is not node])
        peer.kill()
        self.cluster.set(node, place, what)
        self.cluster.start_with(peer)
        self.cluster.wait_crashed(node)
        self.cluster.start_with(node)
        self.cluster.wait_back()

    def _start(self, node: Node, place: str, what: str) -> None:
        node.kill()
        self.cluster.start_with(node, f"{place}={what}")
        self.cluster.wait_crashed(node)
        self.cluster.restart(node)

    def _stop(self, node: Node, place: str, what: str) -> None:
        self.cluster.set(node, place, what)
        node.process.send_signal(signal.SIGTERM)
        self.cluster.wait_crashed(node)
        self.cluster.restart(node)

    def _transfer(self, node: Node, place: str, what: str) -> None:
        self.cluster.set(node, place, what)
        node.try_call("POST", "/cluster/transfer-leader", {})
        self.cluster.wait_crashed(node)
        self.cluster.restart(node)

    def _election(self, node: Node, place: str, what: str) -> None:
        leader = self.cluster.leader()
        self.cluster.set(node, place, what)
        leader.kill()
        self.cluster.wait_crashed(node)
        for dead in (leader, node):
            self.cluster.start_with(dead)
        self.cluster.wait_back()

    def _conflict(self, node: Node, place: str, what: str) -> None:
        with cut_off(self.cluster, self.load, node):
            self.cluster.start_with(node, f"{place}={what}")
            self.cluster.wait_crashed(node)
        self.cluster.restart(node)

    def _checkpoint(self, node: Node, place: str, what: str) -> None:
        self.cluster.set(node, place, what)
        node.try_call("POST", "/cluster/snapshot", {})
        self.cluster.wait_crashed(node)
        self.cluster.restart(node)

    def _send(self, node: Node, place: str, what: str) -> None:
        late = self.choice.choice([other for other in self.cluster.nodes.values() if other is not node])
        behind(self.cluster, self.load, late)
        sender = self.cluster.leader()
        self.cluster.set(sender, place, what)
        self.cluster.start_with(late)
        self.cluster.wait_crashed(sender)
        self.cluster.start_with(sender)
        self.cluster.wait_back()

    def _install(self, node: Node, place: str, what: str) -> None:
        behind(self.cluster, self.load, node)
        self.cluster.start_with(node, f"{place}={what}")
        self.cluster.wait_crashed(node)
        self.cluster.restart(node)

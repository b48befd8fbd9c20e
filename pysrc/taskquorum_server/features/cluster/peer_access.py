"""Makes access control a property of the cluster instead of each node (invariants.md: closed-cluster-stays-closed).

The leader stores a demand as soon as every member meets it, so that turning it on never splits the cluster. Every node follows
the stored demands. It stops if it has no access control itself, and it refuses peers that do not meet them.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from taskquorum.common.protocol import SAFE_DEFAULTS_VERSION
from taskquorum_server._native import NativeError
from taskquorum_server.node import commands as cmd
from taskquorum_server.node.node import Node
from taskquorum_server.settings import cluster_demands
from taskquorum_server.settings.cluster_demands import NO_ACCESS_CONTROL, Demands
from taskquorum_server.settings.config import PEER_SECRETS_MAX, Config

LOG: Final = logging.getLogger("taskquorum.access")
CHECK_S: Final = 0.25


class _Peer(msgspec.Struct):
    node_id: str
    has_access_control: bool
    has_certificate: bool
    shared_secrets: list[int]


class _Report(msgspec.Struct):
    demands: Demands
    generation: int
    peers: list[_Peer]
    last_needed_secret: int


class _Membership(msgspec.Struct):
    voters: list[str] = []
    learners: list[str] = []


class _Status(msgspec.Struct):
    membership: _Membership = msgspec.field(default_factory=_Membership)


class PeerAccess:
    """`stop` ends the process with a message. `demands` are those with which the native node was opened."""

    def __init__(self, node: Node, config: Config, demands: Demands | None, stop: Callable[[str], None]) -> None:
        self.gap = ""
        """What keeps a cluster with access control from refusing strangers, or "" if nothing does."""
        self._node = node
        self._config = config
        self._demands = demands
        self._stop = stop
        self._has_access_control = config.access == "tokens"
        self._secrets = config.peer_secret.splitlines()
        self._retired: list[str] = []
        """Secrets that have left the file, but without which a node would lose its connection."""
        self._generation = 0
        self._is_proposing = False

    def set_secrets(self, text: str) -> None:
        """Switches to the secrets of a changed file."""
        secrets = text.splitlines()
        retired = [secret for secret in (*self._secrets, *self._retired) if secret not in secrets]
        self._secrets = secrets
        self._retired = retired[: PEER_SECRETS_MAX - len(secrets)]
        self._update_native()

    def check(self) -> None:
        """Call it before the node serves requests, and then every `CHECK_S`."""
        # A node whose state is missing or damaged keeps the demands that it has.
        with contextlib.suppress(NativeError):
            self._follow_document()
        demands = self._demands or Demands()
        if demands.access_control and not self._has_access_control:
            self._stop(NO_ACCESS_CONTROL)
        elif demands.is_turned_off and not self._has_access_control and self._config.role != "observer":
            self._propose(Demands())
        elif self._retired or (self._has_access_control and not demands.proof):
            self._check_members(demands)
        else:
            self.gap = ""

    def _follow_document(self) -> None:
        _, text, revision = self._node.native.document("access", "", "")
        if text is None or (self._demands is not None and revision <= self._demands.revision):
            return
        self._demands = msgspec.structs.replace(msgspec.json.decode(text, type=Demands), revision=revision)
        self._update_native()
        cluster_demands.remember(self._config.data_dir, self._demands)

    def _update_native(self) -> None:
        settings = cluster_demands.for_native(self._has_access_control, [*self._secrets, *self._retired], self._demands)
        self._node.native.set_peer_access(msgspec.json.encode(settings))
        self._generation += 1

    def _check_members(self, demands: Demands) -> None:
        report = msgspec.json.decode(self._node.native.peer_access(), type=_Report)
        membership = msgspec.json.decode(self._node.native.status(), type=_Status).membership
        if report.generation != self._generation:
            return
        self._drop_retired(report)
        if not membership.voters:
            return
        others = {*membership.voters, *membership.learners} - {self._node.node_id}
        peers = [peer for peer in report.peers if peer.node_id in others]
        if not self._has_access_control or demands.proof:
            self.gap = ""
        elif demands.is_turned_off:
            self.gap = "access control is turned off, so any node can join. Restart the nodes without it, or turn it on again"
        else:
            self._raise_demands(demands, report.demands, others, peers)

    def _drop_retired(self, report: _Report) -> None:
        if self._retired and report.last_needed_secret < len(self._secrets):
            LOG.info("no connected node needs the earlier peer secret any more, so it is no longer accepted")
            self._retired = []
            self._update_native()

    def _raise_demands(self, stored: Demands, in_force: Demands, others: set[str], peers: Sequence[_Peer]) -> None:
        """Only the first secret counts, so that all members share one with each other, and not just with the leader."""
        config = self._config
        unproved = others - {peer.node_id for peer in peers if peer.has_certificate or 0 in peer.shared_secrets}
        # A single node that listens for other machines may have observers, which are not members.
        if config.tls_ca is None and not self._secrets and (others or not config.raft.loopback):
            unproved.add(self._node.node_id)
        have_control = in_force.access_control or others <= {peer.node_id for peer in peers if peer.has_access_control}
        wanted = Demands(stored.access_control or have_control, in_force.proof or (have_control and not unproved))
        if wanted.proof:
            self.gap = ""
        elif unproved:
            self.gap = (
                f"anyone who reaches the Raft port can join, because these members have not proved that they belong to the "
                f"cluster: {', '.join(sorted(unproved))}. Give observers and nodes the same --peer-secret-file, or use --tls-ca"
            )
        else:
            self.gap = "a node without access control can join, because a member lacks it or runs an earlier release"
        if self._node.is_leader and (wanted.access_control, wanted.proof) != (stored.access_control, stored.proof):
            self._propose(wanted)

    def _propose(self, demands: Demands) -> None:
        if self._is_proposing or not self._node.has_machine_version(SAFE_DEFAULTS_VERSION):
            return

        def done(_: object) -> None:
            self._is_proposing = False

        self._is_proposing = True
        _, _, revision = self._node.native.document("access", "", "")
        condition = cmd.KeyCondition(revision=revision) if revision else cmd.KeyCondition(absent=True)
        self._node.propose([cmd.PutDocument("access", demands, condition=condition)], done, done)

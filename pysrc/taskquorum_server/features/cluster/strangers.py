"""Keeps nodes that list each other, but have formed separate clusters, from acting as if they were one."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import msgspec

from taskquorum.errors import UnavailableError
from taskquorum_server.node.node import Node

CHECK_S: Final = 0.25


class _Membership(msgspec.Struct):
    voters: list[str] = []
    learners: list[str] = []


class _Status(msgspec.Struct):
    membership: _Membership = msgspec.field(default_factory=_Membership)


def check(node: Node, listed: Collection[str]) -> None:
    """Makes the node refuse writes if a listed node belongs to another cluster, unless its own has most of the listed nodes."""
    node.writes_refused = None
    if not (strangers := node.native.strangers()):
        return
    membership = msgspec.json.decode(node.native.status(), type=_Status).membership
    members = {*membership.voters, *membership.learners}.intersection(listed)
    if 2 * len(members) <= len(listed) and not members.issuperset(strangers):
        node.writes_refused = lambda: UnavailableError(
            f"--cluster lists nodes that belong to another cluster than this node: {', '.join(strangers)}. Keep the cluster that "
            "has your data, and restart the other nodes with empty data directories (docs/operations/alerts.md#unknown_members)",
            code="separate_clusters",
        )

"""Refuses requests that are meant for another cluster, and gives clients the id that their requests must name.

A client with several addresses names its cluster in `Taskquorum-Cluster`. It gets the id from a refusal instead of a successful
response, because the response to its first write could be lost, and the retry could then reach another cluster.
"""

from __future__ import annotations

from taskquorum.common.protocol import CLUSTER_HEADER, CLUSTER_ID_REQUIRED, UNKNOWN_CLUSTER
from taskquorum.errors import ProblemError, UnavailableError
from taskquorum_server.http.leader_proxy import cluster_status
from taskquorum_server.http.routing import Route
from taskquorum_server.node import restore
from taskquorum_server.node.node import Node


class ClusterIdentity:
    """Compares the cluster that a request names with this node's cluster."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._id: str | None = None

    def check(self, named: str, route: Route) -> None:
        """Raises ProblemError unless this node may handle a request that names this cluster."""
        is_read = route.method == "GET"
        # Every node shows its own status, because operators need it to tell clusters apart.
        if named == self._id or (is_read and route.process_only):
            return
        self._id = self._id or cluster_status(self._node).get("cluster_id")
        if named == self._id:
            return
        # A client must not be tied to a cluster that may never accept its writes, such as the remains of a dead one.
        if self._node.writes_refused is not None:
            raise self._node.writes_refused()
        if self._id is None or (named == UNKNOWN_CLUSTER and self._node.leader is None):
            if is_read and named == UNKNOWN_CLUSTER:
                return
            raise UnavailableError(
                "this node knows no leader. Wait for the election, or check that a majority of the nodes is reachable",
                code="no_leader",
            )
        restored = restore.read(self._node.native.document)
        if named != UNKNOWN_CLUSTER and named not in restored.earlier_cluster_ids:
            raise UnavailableError(
                f"this node belongs to the cluster {self._id}, but the client uses the cluster {named[:100]}. Give the client "
                "only addresses of one cluster. If that cluster was replaced on purpose, restart the client",
                code="other_cluster",
            )
        # A restore on hold refuses writes by itself, and the operator may still discard it and restore again.
        if not restored.is_held:
            raise ProblemError(
                f"the request must name this node's cluster. Send it again with the header {CLUSTER_HEADER}: {self._id}",
                status=428,
                code=CLUSTER_ID_REQUIRED,
                cluster_id=self._id,
            )

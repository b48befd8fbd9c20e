"""The cluster that the tests of the SDK share."""

from tests.support.cluster import Cluster

PORT_VARIABLE = "SHARED_NODE_PORT"
"""Holds the port of a shared node that is already running. Windows cannot start a node, so its tests use one on Linux."""


def shared_cluster() -> Cluster:
    """Returns a cluster of one node. Its heartbeats are frequent, because they carry cancellations to the agents."""
    cluster = Cluster(1, settings="[node]\nheartbeat_ms = 50\n")
    [node] = cluster.nodes.values()
    node.environment["TASKQUORUM_SMALL"] = "1"
    return cluster

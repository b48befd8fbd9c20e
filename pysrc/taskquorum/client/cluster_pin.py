"""Keeps a client that has several addresses with one cluster (docs/reference/tasks.md#separate-clusters)."""

from __future__ import annotations

from dataclasses import dataclass

from taskquorum.common.protocol import CLUSTER_HEADER, CLUSTER_ID_REQUIRED, UNKNOWN_CLUSTER
from taskquorum.errors import ProblemError


@dataclass(slots=True)
class ClusterPin:
    """The id of the cluster that requests name. All connections of one agent share it."""

    cluster_id: str = UNKNOWN_CLUSTER

    @property
    def headers(self) -> dict[str, str]:
        """The headers for a sender that cannot learn the id by itself. They are empty until the id is known."""
        return {} if self.cluster_id == UNKNOWN_CLUSTER else {CLUSTER_HEADER: self.cluster_id}

    def follow(self, named: str, refusal: ProblemError) -> bool:
        """Takes the id from the refusal of a request that named the cluster `named`. Returns whether to send it again."""
        if refusal.code != CLUSTER_ID_REQUIRED:
            return False
        # A concurrent request may have pinned another cluster in the meantime.
        if self.cluster_id == named:
            self.cluster_id = refusal.extra["cluster_id"]
        return True

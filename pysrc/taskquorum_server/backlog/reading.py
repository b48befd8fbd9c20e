"""Defines a measurement of a node's memory, which decides about both refusals and alerts."""

from typing import Final, NamedTuple

CRITICAL_SHARE: Final = 0.9
"""Above this share of the limit, the node is about to run out of memory, whatever the size of its backlog."""


class Reading(NamedTuple):
    """The memory of this node at one moment, in bytes."""

    used: int = 0
    limit: int = 1
    backlog: int = 0
    own_capacity: int = 1
    capacity: int = 1
    """The lowest capacity of this node and the reachable voters."""
    least: int = 1
    """The backlog below which nothing is refused."""

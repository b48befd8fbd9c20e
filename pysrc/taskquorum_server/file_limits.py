"""The limit of open files, divided between this process and the connections of its clients.

The stores open tables and logs while they work: without a descriptor for one no write succeeds, and the node stops. So clients
get what the node's own files leave, and are refused beyond it.
"""

from __future__ import annotations

import os
import resource
from typing import Final, NamedTuple

OWN_FILES: Final = 1_000
"""Tables and logs of the databases, a snapshot that is sent, other nodes' streams, what Python has open: with room to spare."""
TABLES_MAX: Final = 256
"""Tables that each of the two databases keeps open."""
TABLES_MIN: Final = 32
OTHER_FILES: Final = 100
"""Of the own ones, those that are no tables: the least that a node works with."""


class Allocation(NamedTuple):
    """How the descriptors are divided."""

    connections: int
    tables: int


def allocate(limit: int, connections: int) -> Allocation:
    """Divides `limit` descriptors, where so many connections are wanted."""
    own_files = min(OWN_FILES, limit * 3 // 4)
    tables = min(TABLES_MAX, max(TABLES_MIN, (own_files - OTHER_FILES) // 2))
    return Allocation(min(connections, limit - own_files), tables)


def raise_limit() -> int:
    """Raises the soft limit to the hard one; returns the limit that then applies."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        except (OSError, ValueError):  # Some systems allow less than their hard limit.
            return soft
    return hard if hard != resource.RLIM_INFINITY else 1 << 30


def open_files() -> int:
    """Open descriptors of this process; 0 where the system does not provide the number."""
    try:
        return len(os.listdir("/proc/self/fd"))
    except OSError:
        return 0

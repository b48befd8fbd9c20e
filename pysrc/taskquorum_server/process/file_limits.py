"""Divides the open-file limit between the node's own files and client connections.

The stores open files as they work. If no descriptor is available, writes fail and the node stops. Clients therefore only get the
descriptors that the node does not need, and further connections are rejected.
"""

from __future__ import annotations

import os
import resource
import sys
from typing import Final, NamedTuple

OWN_FILES: Final = 1_000
"""Descriptors reserved for database files, snapshots, peer connections and Python's own files, with a safety margin."""
TABLES_MAX: Final = 256
"""Maximum number of table files that each of the two databases keeps open."""
TABLES_MIN: Final = 32
OTHER_FILES: Final = 100
"""Minimum number of descriptors that the node needs for files other than database tables."""


class Allocation(NamedTuple):
    """The number of descriptors for client connections, and for the table files of each database."""

    connections: int
    tables: int


def allocate(limit: int, connections: int) -> Allocation:
    """Divides `limit` descriptors between the node and at most `connections` clients."""
    own_files = min(OWN_FILES, limit * 3 // 4)
    tables = min(TABLES_MAX, max(TABLES_MIN, (own_files - OTHER_FILES) // 2))
    return Allocation(min(connections, limit - own_files), tables)


def raise_limit() -> int:
    """Raises the soft open-file limit to the hard limit, and returns the limit now in effect."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        except OSError, ValueError:  # Some systems allow less than their hard limit.
            return soft
    return hard if hard != resource.RLIM_INFINITY else 1 << 30


def open_files() -> int:
    """Returns the number of open descriptors in this process, or 0 if the system does not report it."""
    try:
        return len(os.listdir("/proc/self/fd" if sys.platform == "linux" else "/dev/fd"))
    except OSError:
        return 0

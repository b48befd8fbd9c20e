"""Measures the memory of this process, and finds out how much it may use."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from taskquorum.common.cgroups import CGROUPS, OWN_CGROUPS, Cgroup, machine_memory_bytes

_STATM: Final = Path("/proc/self/statm")
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")
_BUFFER_MIB: Final = {
    "log_write_buffer_bytes": 16,
    "state_write_buffers_bytes": 64,
    "cache_bytes": 32,
    "apply_batch_bytes_max": 4,
}
_FULL_BUFFERS_MIB: Final = 1024
"""A node with at least this much memory has the store's default buffers, which `_BUFFER_MIB` repeats."""


class Limit:
    """The memory that this process may use. `configured_bytes` is the setting `memory_bytes`."""

    def __init__(self, configured_bytes: int | None) -> None:
        self._configured_bytes = configured_bytes
        self._cgroup = Cgroup(CGROUPS, OWN_CGROUPS)

    def read(self) -> int:
        """Returns the configured limit, or else the lower of the container's current limit and the machine's memory."""
        return self._configured_bytes or self._cgroup.memory_limit_bytes or machine_memory_bytes()


def store_buffers(limit_bytes: int) -> dict[str, int]:
    """Returns the sizes of the store's buffers, as settings of the table `[node]`. They shrink with a small limit."""
    limit_mib = min(limit_bytes >> 20, _FULL_BUFFERS_MIB)
    return {name: max(1, mib * limit_mib // _FULL_BUFFERS_MIB) << 20 for name, mib in _BUFFER_MIB.items()}


def used_bytes() -> int:
    """Returns the resident memory of this process. On Linux it leaves out mapped files, which the kernel can drop."""
    try:
        _, resident, of_files, *_ = _STATM.read_bytes().split()
    except FileNotFoundError:
        import psutil  # Only systems without /proc need it, and importing it delays the start.

        return int(psutil.Process().memory_info().rss)
    return (int(resident) - int(of_files)) * _PAGE_BYTES

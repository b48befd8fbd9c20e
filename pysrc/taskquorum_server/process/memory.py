"""Measures the memory of this process, and finds out how much it may use."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from taskquorum.common.cgroups import CGROUPS, OWN_CGROUPS, Cgroup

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


def store_buffers(limit_bytes: int) -> dict[str, int]:
    """Returns the sizes of the store's buffers, as settings of the table `[node]`. They shrink with a small limit."""
    limit_mib = min(limit_bytes >> 20, _FULL_BUFFERS_MIB)
    return {name: max(1, mib * limit_mib // _FULL_BUFFERS_MIB) << 20 for name, mib in _BUFFER_MIB.items()}


def default_limit_bytes(mount: Path = CGROUPS, own: Path = OWN_CGROUPS) -> int:
    """Returns the container's memory limit, or the machine's memory if that is less or there is no limit."""
    machine_bytes = os.sysconf("SC_PHYS_PAGES") * _PAGE_BYTES
    return min(machine_bytes, Cgroup(mount, own).memory_limit_bytes or machine_bytes)


def used_bytes() -> int:
    """Returns the resident memory of this process. On Linux it leaves out mapped files, which the kernel can drop."""
    try:
        _, resident, of_files, *_ = _STATM.read_bytes().split()
    except FileNotFoundError:
        import psutil  # Only systems without /proc need it, and importing it delays the start.

        return int(psutil.Process().memory_info().rss)
    return (int(resident) - int(of_files)) * _PAGE_BYTES

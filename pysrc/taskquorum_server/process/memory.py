"""Measures the memory of this process, and finds out how much it may use."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from taskquorum.common.cgroups import CGROUPS, OWN_CGROUPS, Cgroup

_STATM: Final = Path("/proc/self/statm")
_PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")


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

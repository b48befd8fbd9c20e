"""Measures the CPU, memory and network load of an agent's machine for its heartbeats. Each value ranges from 0 to 1.

In a container with its own limits, CPU and memory load are relative to those limits, regardless of what else runs on the host.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

import psutil

NETWORK_MBIT = 1_000
"""Assumed capacity of a network interface in each direction, in Mbit/s, if the system does not report one."""
CGROUPS = Path("/sys/fs/cgroup")
OWN_CGROUPS = Path("/proc/self/cgroup")
UNLIMITED_BYTES = 1 << 62
"""Version 1 of cgroups shows a larger number than this if there is no limit."""


class Load:
    """Measures the machine's utilisation between consecutive readings."""

    def __init__(self) -> None:
        psutil.cpu_percent()  # The first call only sets the baseline for the next reading.
        self._cgroup = Cgroup()
        self._at = time.monotonic()
        self._carried = _carried()

    def read(self) -> dict[str, float]:
        """Returns the `cpu`, `memory` and `network` load. The network load is that of the busiest interface in its busier
        direction.
        """
        now = time.monotonic()
        carried = _carried()
        elapsed_s = max(now - self._at, 0.001)
        self._at = now
        speeds = psutil.net_if_stats()
        shares = [0.0]
        for name, (received, sent) in carried.items():
            before = self._carried.get(name, (received, sent))
            stats = speeds.get(name)
            mbit = stats.speed if stats is not None and stats.speed > 0 else NETWORK_MBIT
            shares.append(max(received - before[0], sent - before[1]) * 8 / 1_000_000 / elapsed_s / mbit)
        self._carried = carried
        cpu = self._cgroup.cpu(elapsed_s)
        memory = self._cgroup.memory()
        return {
            "cpu": _share(psutil.cpu_percent() / 100 if cpu is None else cpu),
            "memory": _share(psutil.virtual_memory().percent / 100 if memory is None else memory),
            "network": _share(max(shares)),
        }


class Cgroup:
    """Reads the limits and usage of the cgroup that this process runs in, under version 1 or 2.

    It uses the tightest limit of the cgroup and its ancestors, because a container's limit may be set on a parent cgroup.
    """

    def __init__(self) -> None:
        self._cpu = min(((quota, group) for group in _groups("cpu") if (quota := _quota(group))), default=None)
        self._memory = min(((limit, group) for group in _groups("memory") if (limit := _memory_limit(group))), default=None)
        self._used_us = self._usage_us()

    def cpu(self, elapsed_s: float) -> float | None:
        """Returns the share of the CPU quota used since the last call, or None if there is no quota."""
        if self._cpu is None:
            return None
        before, self._used_us = self._used_us, self._usage_us()
        return (self._used_us - before) / 1_000_000 / elapsed_s / self._cpu[0]

    def memory(self) -> float | None:
        """Returns the share of the memory limit in use, or None if there is no limit.

        The page cache does not count, because the kernel reclaims it before the limit is reached.
        """
        if self._memory is None:
            return None
        limit, group = self._memory
        used = _number(group / "memory.current") or _number(group / "memory.usage_in_bytes") or 0
        stat = _members(group / "memory.stat")
        # In version 1, only the fields that start with `total_` include the cgroups below.
        cached = sum(stat.get(f"total_{name}", stat.get(name, 0)) for name in ("inactive_file", "active_file"))
        return (used - cached) / limit

    def _usage_us(self) -> int:
        if self._cpu is None:
            return 0
        group = self._cpu[1]
        if (used_us := _members(group / "cpu.stat").get("usage_usec")) is not None:
            return used_us
        # Version 1 counts the time in the controller `cpuacct`, which has its own folder.
        below = group.relative_to(CGROUPS).parts[1:]
        return (_number(CGROUPS.joinpath("cpuacct", *below, "cpuacct.usage")) or 0) // 1_000


def _groups(controller: str) -> list[Path]:
    """Returns the folders of this process's cgroup and of its ancestors, in the hierarchy that has the controller."""
    if sys.platform != "linux":
        return []
    lines = [line.split(":", 2) for line in _text(OWN_CGROUPS).splitlines() if line.count(":") >= 2]
    paths = {name: path.strip("/") for _, controllers, path in lines for name in controllers.split(",")}
    is_version_1 = controller in paths and (CGROUPS / controller).is_dir()
    root = CGROUPS / controller if is_version_1 else CGROUPS
    own = root / paths.get(controller if is_version_1 else "", "")
    # In a container, the path may refer to the host's hierarchy, which is not mounted. The container's cgroup is then the root.
    group = own if (own / "cgroup.procs").exists() else root
    return [group, *(above for above in group.parents if above.is_relative_to(root))]


def _quota(group: Path) -> float | None:
    """Returns the cgroup's CPU quota as a number of processors, or None if it has no limit."""
    quota, _, period = _text(group / "cpu.max").strip().partition(" ")
    if not quota:
        quota = _text(group / "cpu.cfs_quota_us").strip()
        period = _text(group / "cpu.cfs_period_us").strip()
    return int(quota) / int(period) if quota.isdigit() and period.isdigit() and int(period) else None


def _memory_limit(group: Path) -> int | None:
    limit = _number(group / "memory.max") or _number(group / "memory.limit_in_bytes")
    return limit if limit and limit < UNLIMITED_BYTES else None


def _number(file: Path) -> int | None:
    """Reads an integer from a cgroup file. Returns None if the file is missing or contains `max`."""
    text = _text(file).strip()
    return int(text) if text.isdigit() else None


def _members(file: Path) -> dict[str, int]:
    pairs = (line.split() for line in _text(file).splitlines())
    return {pair[0]: int(pair[1]) for pair in pairs if len(pair) == 2 and pair[1].isdigit()}


def _text(file: Path) -> str:
    try:
        return file.read_text()
    except OSError:
        return ""


def _carried() -> dict[str, tuple[int, int]]:
    """Returns the bytes received and sent by each network interface except loopback."""
    counters = psutil.net_io_counters(pernic=True)
    return {name: (one.bytes_recv, one.bytes_sent) for name, one in counters.items() if not name.startswith("lo")}


def _share(value: float) -> float:
    return round(min(1.0, max(0.0, value)), 4)

"""Reads the CPU and memory limits of the container that this process runs in, and its use of them."""

from __future__ import annotations

import sys
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
OWN_CGROUPS = Path("/proc/self/cgroup")
UNLIMITED_BYTES = 1 << 62
"""Version 1 of cgroups shows a larger number than this if there is no limit."""


class Cgroup:
    """Reads the limits and usage of the cgroup that this process runs in, under version 1 or 2.

    It uses the tightest limit of the cgroup and its ancestors, because a container's limit may be set on a parent cgroup.
    """

    def __init__(self, mount: Path, own: Path) -> None:
        """`mount` is the folder in which the hierarchies are mounted, and `own` is the file that lists the process's cgroups."""
        self._mount = mount
        quotas = [(quota, group) for group in _groups(mount, own, "cpu") if (quota := _quota(group))]
        limits = [(limit, group) for group in _groups(mount, own, "memory") if (limit := _memory_limit(group))]
        self._cpu = min(quotas, default=None)
        self._memory = min(limits, default=None)
        self._used_us = self._usage_us()

    @property
    def memory_limit_bytes(self) -> int | None:
        return None if self._memory is None else self._memory[0]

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
        below = group.relative_to(self._mount).parts[1:]
        return (_number(self._mount.joinpath("cpuacct", *below, "cpuacct.usage")) or 0) // 1_000


def _groups(mount: Path, own_file: Path, controller: str) -> list[Path]:
    """Returns the folders of this process's cgroup and of its ancestors, in the hierarchy that has the controller."""
    if sys.platform != "linux":
        return []
    lines = [line.split(":", 2) for line in _text(own_file).splitlines() if line.count(":") >= 2]
    paths = {name: path.strip("/") for _, controllers, path in lines for name in controllers.split(",")}
    is_version_1 = controller in paths and (mount / controller).is_dir()
    root = mount / controller if is_version_1 else mount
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

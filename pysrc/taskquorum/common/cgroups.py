"""Reads the CPU and memory limits of the container that this process runs in, and its use of them."""

from __future__ import annotations

import contextlib
import errno
import os
import sys
import time
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
OWN_CGROUPS = Path("/proc/self/cgroup")
LIMITS_S = 3.0
"""How long the limits are used before they are read again, because a running container can be resized."""
_SHORTAGES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""The errors that say nothing about the file that could not be read."""


class Cgroup:
    """Reads the limits and usage of the cgroup that this process runs in, under version 1 or 2.

    It uses the tightest limit of the cgroup and its ancestors, because a container's limit may be set on a parent cgroup.
    """

    def __init__(self, mount: Path, own: Path) -> None:
        """`mount` is the folder in which the hierarchies are mounted, and `own` is the file that lists the process's cgroups."""
        self._mount = mount
        self._own = own
        self._cpu: tuple[float, Path] | None = None
        self._memory: tuple[int, Path] | None = None
        self._read_at = float("-inf")
        self._refresh_limits()
        self._used_us = self._usage_us()

    @property
    def memory_limit_bytes(self) -> int | None:
        """The memory limit, or None if there is none below the machine's memory."""
        self._refresh_limits()
        return None if self._memory is None else self._memory[0]

    def cpu(self, elapsed_s: float) -> float | None:
        """Returns the share of the CPU quota used since the last call.

        Returns None if there is no quota, or if the cgroup that has it was not measured by the last call.
        """
        self._refresh_limits()
        before = self._used_us
        self._used_us = self._usage_us()
        if self._cpu is None:
            return None
        quota, group = self._cpu
        if group not in before:
            return None
        return (self._used_us[group] - before[group]) / 1_000_000 / elapsed_s / quota

    def memory(self) -> float | None:
        """Returns the share of the memory limit in use, or None if there is no limit.

        The page cache does not count, because the kernel reclaims it before the limit is reached.
        """
        self._refresh_limits()
        if self._memory is None:
            return None
        limit, group = self._memory
        used = _number(group / "memory.current") or _number(group / "memory.usage_in_bytes") or 0
        stat = _members(group / "memory.stat")
        # In version 1, only the fields that start with `total_` include the cgroups below.
        cached = sum(stat.get(f"total_{name}", stat.get(name, 0)) for name in ("inactive_file", "active_file"))
        return (used - cached) / limit

    def _refresh_limits(self) -> None:
        now = time.monotonic()
        if now - self._read_at < LIMITS_S:
            return
        self._read_at = now
        # A process that has run out of file descriptors keeps its last limits.
        with contextlib.suppress(OSError):
            self._cpu = _lowest_quota(_groups(self._mount, self._own, "cpu"))
            self._memory = _lowest_memory_limit(_groups(self._mount, self._own, "memory"))

    def _usage_us(self) -> dict[Path, int]:
        """Returns the CPU time of the cgroup that has the quota, by its folder. A resize can make that another cgroup."""
        if self._cpu is None:
            return {}
        group = self._cpu[1]
        if (used_us := _members(group / "cpu.stat").get("usage_usec")) is not None:
            return {group: used_us}
        # Version 1 counts the time in the controller `cpuacct`, which has its own folder.
        below = group.relative_to(self._mount).parts[1:]
        used_ns = _number(self._mount.joinpath("cpuacct", *below, "cpuacct.usage")) or 0
        return {group: used_ns // 1_000}


def machine_memory_bytes() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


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


def _lowest_quota(groups: list[Path]) -> tuple[float, Path] | None:
    return min(((quota, group) for group in groups if (quota := _quota(group))), default=None)


def _quota(group: Path) -> float | None:
    """Returns the cgroup's CPU quota as a number of processors, or None if it has no limit."""
    quota, _, period = _text(group / "cpu.max").strip().partition(" ")
    if not quota:
        quota = _text(group / "cpu.cfs_quota_us").strip()
        period = _text(group / "cpu.cfs_period_us").strip()
    return int(quota) / int(period) if quota.isdigit() and period.isdigit() and int(period) else None


def _lowest_memory_limit(groups: list[Path]) -> tuple[int, Path] | None:
    """Returns the lowest limit below the machine's memory, and its cgroup. Of equal limits, the outermost is reached first."""
    if not groups:
        return None
    names = ("memory.max", "memory.high", "memory.limit_in_bytes")
    limits = [(_number(group / name), group) for group in groups for name in names]
    # Under version 1, this field also covers the ancestors that a container cannot see.
    own = groups[0]
    limits.append((_members(own / "memory.stat").get("hierarchical_memory_limit"), own))
    machine_bytes = machine_memory_bytes()
    return min(((limit, group) for limit, group in limits if limit and limit < machine_bytes), default=None)


def _number(file: Path) -> int | None:
    """Reads an integer from a cgroup file. Returns None if the file is missing or contains `max`."""
    text = _text(file).strip()
    return int(text) if text.isdigit() else None


def _members(file: Path) -> dict[str, int]:
    pairs = (line.split() for line in _text(file).splitlines())
    return {pair[0]: int(pair[1]) for pair in pairs if len(pair) == 2 and pair[1].isdigit()}


def _text(file: Path) -> str:
    """Returns the file's text, which is empty if the system does not offer the file."""
    try:
        return file.read_text()
    except OSError as error:
        if error.errno in _SHORTAGES:
            raise
        return ""

"""Load of an agent's machine, for its heartbeats: cpu, memory and network, 0..1.

In a container that has limits of its own, cpu and memory are shares of those, whatever else runs on the host.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

import psutil

NETWORK_MBIT = 1_000
"""Capacity of an interface in each direction where the system does not name one."""
CGROUPS = Path("/sys/fs/cgroup")


class Load:
    """Utilisation since the last reading."""

    def __init__(self) -> None:
        psutil.cpu_percent()  # The first reading has nothing to compare with.
        self._cgroup = Cgroup()
        self._at = time.monotonic()
        self._carried = _carried()

    def read(self) -> dict[str, float]:
        """{"cpu", "memory", "network"}; the network is its busiest interface, in its busier direction."""
        now, carried = time.monotonic(), _carried()
        elapsed_s, self._at = max(now - self._at, 0.001), now
        speeds = psutil.net_if_stats()
        shares = [0.0]
        for name, (received, sent) in carried.items():
            before = self._carried.get(name, (received, sent))
            stats = speeds.get(name)
            mbit = stats.speed if stats is not None and stats.speed > 0 else NETWORK_MBIT
            shares.append(max(received - before[0], sent - before[1]) * 8 / 1_000_000 / elapsed_s / mbit)
        self._carried = carried
        cpu, memory = self._cgroup.cpu(elapsed_s), self._cgroup.memory()
        return {
            "cpu": _share(psutil.cpu_percent() / 100 if cpu is None else cpu),
            "memory": _share(psutil.virtual_memory().percent / 100 if memory is None else memory),
            "network": _share(max(shares)),
        }


class Cgroup:
    """Limits of the control group (version 2) that this process runs in, and what it uses of them. The tightest limit on the way
    up counts: a container's limit may stand above the group of a service in it."""

    def __init__(self) -> None:
        groups = _groups() if sys.platform == "linux" else []
        self._cpu = min(((quota, group) for group in groups if (quota := _quota(group)) is not None), default=None)
        self._memory = min(((limit, group) for group in groups if (limit := _number(group / "memory.max"))), default=None)
        self._used_us = self._usage_us()

    def cpu(self, elapsed_s: float) -> float | None:
        """Share of the quota that was used since the last call; None without a quota."""
        if self._cpu is None:
            return None
        before, self._used_us = self._used_us, self._usage_us()
        return (self._used_us - before) / 1_000_000 / elapsed_s / self._cpu[0]

    def memory(self) -> float | None:
        """Share of the limit that is used, without what the kernel could free at once; None without a limit."""
        if self._memory is None:
            return None
        limit, group = self._memory
        used = (_number(group / "memory.current") or 0) - _members(group / "memory.stat").get("inactive_file", 0)
        return used / limit

    def _usage_us(self) -> int:
        return 0 if self._cpu is None else _members(self._cpu[1] / "cpu.stat").get("usage_usec", 0)


def _groups() -> list[Path]:
    """This process's group and those above it."""
    text = _text(Path("/proc/self/cgroup"))
    own = next((line[3:] for line in text.splitlines() if line.startswith("0::")), "/").strip("/")
    # In a container the path may be the host's, of which nothing is mounted: its own group is then the root.
    group = CGROUPS / own if (CGROUPS / own / "cgroup.procs").exists() else CGROUPS
    return [group, *(above for above in group.parents if above.is_relative_to(CGROUPS))]


def _quota(group: Path) -> float | None:
    """Processors' worth of time; None without a limit."""
    quota, _, period = _text(group / "cpu.max").strip().partition(" ")
    return int(quota) / int(period) if quota.isdigit() and period.isdigit() and int(period) else None


def _number(file: Path) -> int | None:
    """None for `max`, and for a file that is not there."""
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
    """(received, sent) bytes of every interface but loopback."""
    counters = psutil.net_io_counters(pernic=True)
    return {name: (one.bytes_recv, one.bytes_sent) for name, one in counters.items() if not name.startswith("lo")}


def _share(value: float) -> float:
    return round(min(1.0, max(0.0, value)), 4)

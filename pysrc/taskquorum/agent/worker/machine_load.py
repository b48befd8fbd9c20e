"""Measures the CPU, memory and network load of an agent's machine for its heartbeats. Each value ranges from 0 to 1.

In a container with its own limits, CPU and memory load are relative to those limits, regardless of what else runs on the host.
"""

from __future__ import annotations

import time

import psutil

from taskquorum.common.cgroups import CGROUPS, OWN_CGROUPS, Cgroup

NETWORK_MBIT = 1_000
"""Assumed capacity of a network interface in each direction, in Mbit/s, if the system does not report one."""


class Load:
    """Measures the machine's utilisation between consecutive readings."""

    def __init__(self) -> None:
        psutil.cpu_percent()  # The first call only sets the baseline for the next reading.
        self._cgroup = Cgroup(CGROUPS, OWN_CGROUPS)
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
        machine_cpu = psutil.cpu_percent() / 100  # This keeps the baseline current, because a resize can remove the quota.
        cpu = self._cgroup.cpu(elapsed_s)
        memory = self._cgroup.memory()
        return {
            "cpu": _share(machine_cpu if cpu is None else cpu),
            "memory": _share(psutil.virtual_memory().percent / 100 if memory is None else memory),
            "network": _share(max(shares)),
        }


def _carried() -> dict[str, tuple[int, int]]:
    """Returns the bytes received and sent by each network interface except loopback."""
    counters = psutil.net_io_counters(pernic=True)
    return {name: (one.bytes_recv, one.bytes_sent) for name, one in counters.items() if not name.startswith("lo")}


def _share(value: float) -> float:
    return round(min(1.0, max(0.0, value)), 4)

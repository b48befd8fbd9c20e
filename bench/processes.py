"""Measures the CPU time and memory of processes, always together with their descendants (Linux only)."""

from __future__ import annotations

import contextlib
import os
import re
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import psutil


class Memory(NamedTuple):
    """Resident memory. RSS counts a shared page once for each process, and PSS divides it among the processes that share it."""

    rss_mb: float
    pss_mb: float


def family(pids: Sequence[int]) -> list[psutil.Process]:
    """Returns the processes and all their descendants."""
    roots = [psutil.Process(pid) for pid in pids]
    return roots + [child for root in roots for child in root.children(recursive=True)]


def cpu_seconds(pids: Sequence[int]) -> float:
    """Returns the user and system time used so far, including that of descendants that have exited."""
    total = 0.0
    for process in family(pids):
        with contextlib.suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            total += times.user + times.system + times.children_user + times.children_system
    return total


def memory(pids: Sequence[int]) -> Memory:
    rss = pss = 0
    for process in family(pids):
        with contextlib.suppress(psutil.NoSuchProcess):
            used = process.memory_full_info()
            rss, pss = rss + used.rss, pss + used.pss
    return Memory(round(rss / 1e6, 1), round(pss / 1e6, 1))


class ThreadTimes:
    """Measures CPU time from the moment it is created. Threads that exit in the meantime are not counted."""

    def __init__(self, pids: Sequence[int]) -> None:
        self._pids = list(pids)
        self._before = self._read()

    def _read(self) -> dict[tuple[int, str, str], float]:
        ticks = os.sysconf("SC_CLK_TCK")
        found = {}
        for pid in (process.pid for process in family(self._pids)):
            for task in Path(f"/proc/{pid}/task").glob("*"):
                try:
                    head, _, rest = (task / "stat").read_text().rpartition(")")
                except OSError:
                    continue
                fields = rest.split()
                # Strip the numeric suffix, so that the threads of a pool are counted together.
                name = re.sub(r"[-:]?\d+$", "", head.partition("(")[2])
                found[(pid, task.name, name)] = (int(fields[11]) + int(fields[12])) / ticks
        return found

    def used(self) -> dict[str, float]:
        """Returns the CPU seconds used since this object was created, by thread name and summed over all processes."""
        total: Counter[str] = Counter()
        for key, seconds in self._read().items():
            total[key[2]] += seconds - self._before.get(key, 0.0)
        return {name: seconds for name, seconds in total.items() if seconds > 0}

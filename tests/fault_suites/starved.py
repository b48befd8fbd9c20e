"""Measures how long the nodes' threads waited for a CPU, so that a busy machine is not mistaken for a slow cluster.

The kernel reports each thread's time on the run queue, in nanoseconds, as the second number in `/proc/PID/task/TID/schedstat`. A
node counts time in ticks and counts a stall as only a few ticks, so such waits make its elections take longer.
"""

from collections.abc import Iterable
from pathlib import Path

from tests.support.cluster import Node

Delays = dict[tuple[str, str], float]


def delays(nodes: Iterable[Node]) -> Delays:
    """Returns the seconds that each thread has waited for a CPU so far, keyed by (node name, thread id).

    The result is empty if the kernel does not report this, or if the nodes are not local processes.
    """
    found: Delays = {}
    for node in nodes:
        if node.process is None or not node.alive:
            continue
        for thread in Path(f"/proc/{node.pid}/task").glob("*/schedstat"):
            try:
                found[node.name, thread.parent.name] = int(thread.read_text().split()[1]) / 1e9
            except OSError, IndexError:
                continue
    return found


def longest(before: Delays, after: Delays) -> float:
    """Returns the longest time, in seconds, that any thread waited between two measurements."""
    return max((seconds - before[thread] for thread, seconds in after.items() if thread in before), default=0.0)

"""Child processes that cannot outlive their parent, and free ports for them."""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import socket
import sys
import time
from collections.abc import Iterator

PARENT_VARIABLE = "TASKQUORUM_PARENT_PID"
"""Set by a supervisor in its children's environment: they end when that process does."""
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_libc = ctypes.CDLL(None) if sys.platform == "linux" else None
"""Found before a process forks: little may be done between fork and exec."""


def die_with_parent() -> None:
    """Has the kernel send SIGTERM to this process when its supervisor dies, however that happens.

    Does nothing without `TASKQUORUM_PARENT_PID` or outside Linux. Call it early: exits at once when
    the parent is gone already.
    """
    parent = os.environ.get(PARENT_VARIABLE)
    if not parent or sys.platform != "linux":
        return
    end_with_parent()
    if os.getppid() != int(parent):
        sys.exit(1)


def end_with_parent() -> None:
    """Has the kernel send SIGTERM to this process when the thread that made it ends; does nothing outside Linux."""
    if _libc is not None:
        _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGTERM)


def adopt_orphans() -> None:
    """Makes this process the parent of descendants that lose theirs, so that it can wait for them; does nothing outside Linux."""
    if _libc is not None:
        _libc.prctl(_PR_SET_CHILD_SUBREAPER, 1)


def age_s() -> float | None:
    """Seconds since this process was started; None outside Linux."""
    if sys.platform != "linux":
        return None
    with open("/proc/self/stat") as file:
        # The program's name may hold spaces; the start, in clock ticks since boot, is the 20th member after it.
        started = int(file.read().rpartition(")")[2].split()[19]) / os.sysconf("SC_CLK_TCK")
    return time.clock_gettime(time.CLOCK_BOOTTIME) - started


def end_on_sigterm() -> None:
    """As a container's first process, has SIGTERM end this one until it knows better: the kernel keeps a signal without a
    handler from process 1, and `docker stop` would wait in vain."""
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda *_: os._exit(128 + signal.SIGTERM))


def child_environment() -> dict[str, str]:
    """This process's environment for a child that must end with it."""
    return {**os.environ, PARENT_VARIABLE: str(os.getpid()), "PYTHONUNBUFFERED": "1"}


@contextlib.contextmanager
def held_ports(count: int, preferred: int | None = None, host: str = "127.0.0.1") -> Iterator[list[int]]:
    """`count` ports that are free: from `preferred` upwards where those are, else any.

    While the block lasts, the system assigns them to no other socket, so a server that is down finds its own again: they stay
    bound here, and a server that names one of them and sets SO_REUSEADDR can listen there.
    """
    with contextlib.ExitStack() as stack:
        ports = []
        for offset in range(count):
            sock = stack.enter_context(socket.socket())
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                sock.bind((host, 0 if preferred is None else preferred + offset))
            except OSError:
                sock.bind((host, 0))
            ports.append(int(sock.getsockname()[1]))
        yield ports

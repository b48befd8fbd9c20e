"""Helpers for child processes that must exit with their parent, and for reserving free ports."""

from __future__ import annotations

import contextlib
import ctypes
import os
import random
import signal
import socket
import sys
import threading
import time
from collections.abc import Iterator

PARENT_VARIABLE = "TASKQUORUM_PARENT_PID"
"""The variable in which a supervisor passes its process id to its children, so that they exit when it does."""
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_libc = ctypes.CDLL(None) if sys.platform == "linux" else None
"""The C library is loaded at import time, because loading it between fork and exec is not safe."""
_PARENT_POLL_S = 0.5
_held: set[int] = set()
"""The ports of the `held_ports` blocks that are open in this process."""
_LASTING_PORTS = range(20_000, 24_000)
"""Ports that the system never assigns by itself, because they are below its ephemeral range."""
_LASTING_TRIES = 100
_WATCHDOG = """
read group && ! read ended || exit
kill -s TERM -- "-$group" && sleep "$1" && kill -s KILL -- "-$group"
[ -z "$2" ] || rm -rf -- "$2"
"""


def die_with_parent() -> None:
    """Makes this process receive SIGTERM when its supervisor dies, however that happens.

    Does nothing without `TASKQUORUM_PARENT_PID`, or on Windows. Call it early, because it exits at once if the parent is
    already gone.
    """
    parent = os.environ.get(PARENT_VARIABLE)
    if not parent or os.name != "posix":
        return
    end_with_parent()
    if os.getppid() != int(parent):
        sys.exit(1)
    if _libc is None:
        threading.Thread(target=_watch_parent, args=(int(parent),), name="parent", daemon=True).start()


def _watch_parent(parent: int) -> None:
    """Polls for the parent's exit on systems other than Linux. An orphaned process gets a different parent id."""
    while os.getppid() == parent:
        time.sleep(_PARENT_POLL_S)
    os.kill(os.getpid(), signal.SIGTERM)


def end_with_parent(number: int = signal.SIGTERM) -> None:
    """Asks the kernel to send a signal to this process when the thread that created it exits. Linux only."""
    if _libc is not None:
        _libc.prctl(_PR_SET_PDEATHSIG, number)


def watchdog_command(grace_s: float, folder: str = "") -> list[str]:
    """Returns a command that reads the id of a process group from its input, and then waits for a second line.

    If the input closes first, because its writer has died, the command terminates the group and kills it after `grace_s`. It then
    removes `folder`.
    """
    return ["/bin/sh", "-c", _WATCHDOG, "sh", f"{grace_s:.3f}", folder]


def adopt_orphans() -> None:
    """Makes this process the new parent of its orphaned descendants, so that it can wait for them. Linux only."""
    if _libc is not None:
        _libc.prctl(_PR_SET_CHILD_SUBREAPER, 1)


def age_s() -> float | None:
    """Returns the seconds since this process started, or None on systems other than Linux."""
    if sys.platform != "linux":
        return None
    with open("/proc/self/stat") as file:
        # The start time, in clock ticks since boot, is the 20th field after the program's name, which may contain spaces.
        started = int(file.read().rpartition(")")[2].split()[19]) / os.sysconf("SC_CLK_TCK")
    return time.clock_gettime(time.CLOCK_BOOTTIME) - started


def end_on_sigterm() -> None:
    """Makes SIGTERM exit the process if it is PID 1 in a container, until a command installs its own handler.

    The kernel ignores signals to PID 1 that have no handler, so `docker stop` would otherwise have to wait for its timeout.
    """
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda *_: os._exit(128 + signal.SIGTERM))


def child_environment() -> dict[str, str]:
    """Returns the environment for a child process that must exit when this process does."""
    return {**os.environ, PARENT_VARIABLE: str(os.getpid()), "PYTHONUNBUFFERED": "1"}


@contextlib.contextmanager
def held_ports(
    count: int, preferred: int | None = None, host: str = "127.0.0.1", *, lasting: bool = False
) -> Iterator[list[int]]:
    """Reserves `count` free ports, counting up from `preferred`. A port that is in use is replaced by a random free one.

    On Linux, the ports stay bound until the block ends, so a restarting server finds its port still free. A server that sets
    SO_REUSEADDR can listen on them anyway. Other systems do not allow that second bind, so there the ports are released before
    the block starts.

    A port that is needed after its release is chosen outside the ephemeral range, so that the system does not give it to
    another program. Pass `lasting=True` for ports that are needed after the block.
    """
    lasting = lasting or _libc is None
    with contextlib.ExitStack() as sockets:
        ports = []
        for offset in range(count):
            port = _bind(sockets, host, 0 if preferred is None else preferred + offset, lasting)
            # Rejected sockets stay bound, so no port is returned twice and the loop terminates.
            while port in ports or (_libc is None and port in _held):
                port = _bind(sockets, host, 0, lasting)
            ports.append(port)
        if _libc is None:
            sockets.close()
        _held.update(ports)
        try:
            yield ports
        finally:
            _held.difference_update(ports)


def _bind(sockets: contextlib.ExitStack, host: str, port: int, lasting: bool) -> int:
    """Binds a new socket to `port`, or to a free port if that one is 0 or taken, and returns the port."""
    sock = sockets.enter_context(socket.socket())
    # Use SystemRandom, because programs that give `random` the same seed would otherwise choose the same ports.
    spare = random.SystemRandom().sample(_LASTING_PORTS, _LASTING_TRIES) if lasting else []
    for candidate in [port, *spare] if port else spare:
        # Turn SO_REUSEADDR off when trying a random port. With it on, the bind could succeed on a port that another process has
        # bound but is not listening on yet.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, candidate == port)
        with contextlib.suppress(OSError):
            sock.bind((host, candidate))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            return candidate
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind((host, 0))
    return int(sock.getsockname()[1])

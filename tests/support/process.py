"""Manages a child process of a test, a benchmark or a fault suite.

The child is always stopped by its process id. It also exits when this process does, even after a crash.
"""

import contextlib
import signal
import subprocess
import time
import weakref
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Self

from taskquorum.common.process import child_environment

STOP_S = 30.0
"""Time that a process gets to exit after SIGTERM before it is killed."""
SIGKILL = getattr(signal, "SIGKILL", signal.SIGTERM)
"""Windows has no SIGKILL, but its SIGTERM ends a process at once."""

_started: weakref.WeakSet[Process] = weakref.WeakSet()


class Process:
    """A restartable process that runs `command`. As a context manager, it starts on entry and stops on exit."""

    def __init__(self, command: list[str], log: Path | None = None, environment: Mapping[str, str] | None = None) -> None:
        """Output is appended to `log`, or inherited if there is none. `environment` is added to the inherited variables."""
        self.command = command
        self.log = log
        self.environment = dict(environment or {})
        self.process: subprocess.Popen[bytes] | None = None
        self.is_stopped = False

    @property
    def alive(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    def start(self) -> None:
        environment = child_environment() | self.environment
        with contextlib.nullcontext() if self.log is None else self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment)
        self.is_stopped = False
        _started.add(self)

    def kill(self, number: int = SIGKILL) -> float:
        """Sends a signal, waits for the process to exit, and returns the monotonic time of the signal."""
        assert self.process is not None
        self.is_stopped = self.is_stopped or self.alive
        moment = time.monotonic()
        self.process.send_signal(number)
        self.process.wait(30)
        return moment

    def wait_ended(self, timeout_s: float = 30.0) -> int:
        """Waits for the process to exit and returns its exit code, which is negative if a signal killed it."""
        assert self.process is not None
        try:
            return self.process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise TimeoutError(f"{self.command} did not exit in time. Its log ends with:\n{self.log_tail()}") from None

    def stop(self) -> None:
        """Sends SIGTERM, followed by SIGKILL if the process does not exit in time."""
        stop_all([self])

    def log_tail(self, lines: int = 15) -> str:
        """Returns the last lines of the log, for use in failure messages."""
        if self.log is None or not self.log.exists():
            return ""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def deaths() -> list[str]:
    """Describes the processes that have failed without `stop` or `kill`, with their exit codes."""
    found = []
    for each in list(_started):
        code = None if each.is_stopped or each.process is None else each.process.poll()
        if code:
            cause = f" ({signal.strsignal(-code)})" if code < 0 else ""
            found.append(f"{each.command} has exited with the code {code}{cause}. Its log ends with:\n{each.log_tail()}")
    return found


def stop_all(processes: Iterable[Process], timeout_s: float = STOP_S) -> None:
    """Stops several processes at the same time, in the same way as `Process.stop`."""
    living = []
    for each in processes:
        if each.process is not None and each.alive:
            each.is_stopped = True
            living.append(each.process)
    for process in living:
        process.terminate()
    for process in living:
        try:
            process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait(10)


@contextlib.contextmanager
def spawned(command: list[Any], **options: Any) -> Iterator[subprocess.Popen[Any]]:
    """Like `with subprocess.Popen(...)`, but kills the process and fails if it has not exited soon after the block."""
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
            process.wait(STOP_S)
        finally:
            process.kill()

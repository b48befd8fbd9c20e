"""A child process of a test, a bench or a suite.

What always holds: it is ended by its own process id, and dies with this process, however that ends.
"""

import contextlib
import signal
import subprocess
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Self

from taskquorum.common.process import child_environment

STOP_S = 30.0
"""After SIGTERM, how long a process may take before it is killed."""


class Process:
    """Runs `command`, as often as it is started; a context manager that stops it."""

    def __init__(self, command: list[str], log: Path | None = None, environment: Mapping[str, str] | None = None) -> None:
        """Its output is added to `log`, or goes where this process's own goes; `environment` is added to what it inherits."""
        self.command = command
        self.log = log
        self.environment = dict(environment or {})
        self.process: subprocess.Popen[bytes] | None = None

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

    def kill(self, number: int = signal.SIGKILL) -> float:
        """Sends the signal and waits for the end; the moment (monotonic seconds) of the signal."""
        assert self.process is not None
        moment = time.monotonic()
        self.process.send_signal(number)
        self.process.wait(30)
        return moment

    def wait_ended(self, timeout_s: float = 30.0) -> int:
        """Waits until it ends by itself; its exit code (negative: the signal)."""
        assert self.process is not None
        try:
            return self.process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise TimeoutError(f"{self.command} does not end; the end of its log:\n{self.log_tail()}") from None

    def stop(self) -> None:
        """SIGTERM, then SIGKILL when it takes too long."""
        stop_all([self])

    def log_tail(self, lines: int = 15) -> str:
        """The end of its log, for a message about its failure."""
        return "" if self.log is None else "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:])

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


def stop_all(processes: Iterable[Process], timeout_s: float = STOP_S) -> None:
    """As `Process.stop`, all at the same time."""
    living = [each.process for each in processes if each.process is not None and each.alive]
    for process in living:
        process.terminate()
    for process in living:
        try:
            process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait(10)

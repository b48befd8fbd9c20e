"""Runs a command in its own process group, so that it can be stopped together with everything that it starts.

After `wait` returns, no process of the group is running. The group is also stopped if this process is killed. A process that
should survive must leave the group with `setsid`.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from types import FrameType
from typing import IO, Any, ClassVar

from taskquorum.common.process import adopt_orphans, end_with_parent, watchdog_command

GRACE_S = 10.0
"""Time between SIGTERM and SIGKILL. Container engines use the same default."""
FORWARDED = (signal.SIGTERM, signal.SIGINT, *([signal.SIGHUP] if hasattr(signal, "SIGHUP") else []))


class Job:
    """A running command. Use it from the main thread, because only that thread receives signals."""

    def __init__(self) -> None:
        self.has_begun = False
        self._group = 0
        self.has_ended = False
        self._early: list[int] = []
        """Signals that arrived while the command was starting. They are delivered once it runs."""

    def start(self, command: Sequence[str], environment: Mapping[str, str], grace_s: float = GRACE_S) -> None:
        """Starts the command. Raises OSError if the program cannot be executed.

        `grace_s` is how long the command has to exit if this process is killed. It is capped at `GRACE_S`.
        """
        self._start(command, environment, grace_s, "", process_group=0)

    def _start(self, command: Sequence[str], environment: Mapping[str, str], grace_s: float, folder: str, **options: Any) -> None:
        adopt_orphans()
        self.has_begun = True
        self._watch = subprocess.Popen(
            watchdog_command(min(grace_s, GRACE_S), folder),
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

        def before_exec() -> None:
            """The child reports its own group, because this process can be killed as soon as the command runs."""
            self._tell_watch(os.getpid())
            end_with_parent()

        try:
            self._process = subprocess.Popen(command, env=environment, preexec_fn=before_exec, **options)
        except OSError:
            self._watch.communicate(b"ended\n")
            raise
        self._group = self._process.pid
        for number in self._early:
            self.send(number)

    def send(self, number: int) -> None:
        """Sends a signal to every process of the job. Thread-safe."""
        if not self._group:
            self._early.append(number)
        elif not self.has_ended:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._group, number)

    def end(self, within_s: float = GRACE_S) -> threading.Timer:
        """Sends SIGTERM to the job, and returns the timer that sends SIGKILL after `within_s`. Thread-safe."""
        self.send(signal.SIGTERM)
        killing = threading.Timer(max(0.0, within_s), self.send, (signal.SIGKILL,))
        killing.daemon = True
        killing.start()
        return killing

    def wait(self) -> int:
        """Waits for the command, stops any processes that it left behind, and returns its exit code.

        As in a shell, the code is 128 plus the signal's number if a signal killed the command.
        """
        with _terminal_for(self._group) as terminal, signals() as next_signal:
            while True:
                changed, status = os.waitpid(self._group, os.WUNTRACED | os.WNOHANG)
                if not changed:
                    next_signal()
                elif not os.WIFSTOPPED(status):
                    break
                elif terminal.stopped(os.WSTOPSIG(status)):
                    self.send(signal.SIGCONT)
        code = self._process.returncode = os.waitstatus_to_exitcode(status)
        self.stop()
        return code if code >= 0 else 128 - code

    def stop(self, within_s: float = GRACE_S) -> None:
        """Ends the processes of the group that are still running, as `end` does, and waits for all of them."""
        if self._is_running():
            killing = self.end(within_s)
            self._process.wait()
            self._reap()
            killing.cancel()
        self.has_ended = True
        self._tell_watch("ended")
        self._watch.communicate()

    def _tell_watch(self, line: object) -> None:
        assert self._watch.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # The watchdog has been killed.
            self._watch.stdin.write(f"{line}\n".encode())
            self._watch.stdin.flush()

    def _reap(self) -> None:
        """Waits for the rest of the group. On Linux, orphans become our children. Other systems have to be polled."""
        with contextlib.suppress(ChildProcessError):
            while True:
                os.waitpid(-self._group, 0)
        while self._is_running():
            time.sleep(0.05)

    def _is_running(self) -> bool:
        try:
            os.killpg(self._group, 0)
        except ProcessLookupError, PermissionError:
            return False
        return True


class BackgroundJob(Job):
    """A command that has pipes instead of a terminal. Any thread can run one, but that thread must live until `stop` returns.

    A process that uses this class must start no other children, because it collects the exit status of all unknown ones.
    """

    _lock: ClassVar = threading.Lock()
    _children: ClassVar[set[int]] = set()
    """The process ids of all running commands and watchdogs."""

    def __init__(self, folder: Path) -> None:
        """`folder` is a temporary directory that is removed if this process is killed while the command runs."""
        super().__init__()
        self._folder = folder

    def start_with_pipes(
        self, command: Sequence[str], environment: Mapping[str, str], stdin: IO[bytes], grace_s: float
    ) -> tuple[IO[bytes], IO[bytes]]:
        """Like `start`, but returns the command's standard output and standard error, which the caller must close."""
        streams = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with self._lock:
            self._start(command, environment, grace_s, str(self._folder), start_new_session=True, **streams)
            self._children.update((self._group, self._watch.pid))
        assert self._process.stdout is not None and self._process.stderr is not None
        return self._process.stdout, self._process.stderr

    def exit_code(self, timeout_s: float) -> int | None:
        """Waits up to `timeout_s` for the command. Returns its exit code, the negative number of a fatal signal, or None."""
        try:
            return self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            return None

    def stop(self, within_s: float = GRACE_S) -> None:
        super().stop(within_s)
        with self._lock:
            self._children.difference_update((self._group, self._watch.pid))
            if sys.platform == "linux":
                self._reap_adopted()

    @property
    def was_interrupted(self) -> bool:
        """After `stop`, whether a supervisor has signalled all our descendants, as Ray and systemd do. That ends the watchdog."""
        return self._watch.returncode < 0

    def _reap_adopted(self) -> None:
        """Collects adopted processes that left their group and have exited since. They would otherwise remain as zombies."""
        with contextlib.suppress(ChildProcessError):
            while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and ended.si_pid not in self._children:
                os.waitpid(ended.si_pid, 0)


@contextlib.contextmanager
def signals() -> Iterator[Callable[[], object]]:
    """Yields a function that blocks until a signal, including SIGCHLD, has arrived since its previous call.

    A blocking `waitpid` would miss a signal that arrives just before it. Python would then run the handler only after the child
    has exited.
    """
    here, there = socket.socketpair()
    with here, there:
        there.setblocking(False)
        handler = signal.signal(signal.SIGCHLD, lambda number, frame: None)
        wakes = signal.set_wakeup_fd(there.fileno(), warn_on_full_buffer=False)
        try:
            yield lambda: here.recv(4096)
        finally:
            signal.set_wakeup_fd(wakes)
            signal.signal(signal.SIGCHLD, handler)


class _Terminal:
    """The terminal on standard input, if there is one. The command must be its foreground group in order to read from it."""

    def __init__(self, group: int) -> None:
        self._group = group
        self._is_there = sys.stdin is not None and sys.stdin.isatty()

    def give(self, sender: int, to: int) -> None:
        """Makes the group `to` the foreground group, if `sender` is currently in the foreground."""
        if self._is_there and os.tcgetpgrp(0) == sender:
            previous = signal.signal(signal.SIGTTOU, signal.SIG_IGN)
            with contextlib.suppress(OSError):
                os.tcsetpgrp(0, to)
            signal.signal(signal.SIGTTOU, previous)

    def stopped(self, number: int) -> bool:
        """Handles a stop of the command, and returns whether to continue it.

        A command that read from the terminal too early continues immediately. After Ctrl-Z, it continues when the shell resumes
        this process. After SIGSTOP, it stays stopped.
        """
        if not self._is_there or number == signal.SIGSTOP:
            return False
        if os.tcgetpgrp(0) != os.getpgrp():
            self.give(self._group, os.getpgrp())
            os.kill(os.getpid(), signal.SIGSTOP)
        self.give(os.getpgrp(), self._group)
        return True


@contextlib.contextmanager
def _terminal_for(group: int) -> Iterator[_Terminal]:
    terminal = _Terminal(group)
    terminal.give(os.getpgrp(), group)
    try:
        yield terminal
    finally:
        terminal.give(group, os.getpgrp())


@contextlib.contextmanager
def forwarding(job: Job) -> Iterator[None]:
    """Forwards termination signals to the job.

    Before the job has started, they raise SystemExit instead, so that this process can clean up. Signals that are ignored, as
    under `nohup`, stay ignored.
    """

    def forward(number: int, frame: FrameType | None) -> None:
        if job.has_begun:
            job.send(number)
        else:
            raise SystemExit(128 + number)

    previous = {number: signal.getsignal(number) for number in FORWARDED}
    for number, handler in previous.items():
        if handler is not signal.SIG_IGN:
            signal.signal(number, forward)
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)

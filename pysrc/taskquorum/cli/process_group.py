"""A command that is ended as a whole: itself, and what it has started.

What always holds: once `wait` has returned, nothing of the command's process group runs any more; nor does it run on when this
process is killed. What should live on has to leave the group (`setsid`).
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
from types import FrameType

from taskquorum.common.process import adopt_orphans, end_with_parent

GRACE_S = 10.0
"""After SIGTERM, until SIGKILL: as long as container engines wait."""
_WATCH = 'read group && ! read ended && kill -s TERM -- "-$group" && sleep "$1" && kill -s KILL -- "-$group"'
"""For a shell that outlives this process: its input ends with it, without a second line if that was not meant to be."""
FORWARDED = (signal.SIGTERM, signal.SIGINT, *([signal.SIGHUP] if hasattr(signal, "SIGHUP") else []))


class Job:
    """Used by the main thread, which alone is told of signals."""

    def __init__(self) -> None:
        self.has_begun = False
        self._group = 0
        self.has_ended = False
        self._early: list[int] = []
        """Signals that came while it was being started."""

    def start(self, command: Sequence[str], environment: Mapping[str, str], grace_s: float = GRACE_S) -> None:
        """`grace_s` is how long the job may take to end if this process is killed, `GRACE_S` at most. Raises OSError when there
        is no such program."""
        adopt_orphans()
        self.has_begun = True
        self._watch = subprocess.Popen(
            ["/bin/sh", "-c", _WATCH, "sh", f"{min(grace_s, GRACE_S):.3f}"],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        try:
            self._process = subprocess.Popen(command, env=environment, process_group=0, preexec_fn=end_with_parent)
        except OSError:
            self._watch.communicate()
            raise
        self._group = self._process.pid
        self._tell_watch(self._group)
        for number in self._early:
            self.send(number)

    def send(self, number: int) -> None:
        """A signal to all that runs of it; from any thread."""
        if not self._group:
            self._early.append(number)
        elif not self.has_ended:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self._group, number)

    def end(self, within_s: float = GRACE_S) -> None:
        """Asks all of it to end, and makes it after that time; from any thread."""
        self.send(signal.SIGTERM)
        killing = threading.Timer(max(0.0, within_s), self.send, (signal.SIGKILL,))
        killing.daemon = True
        killing.start()

    def wait(self) -> int:
        """Waits for the command, then ends what it has left. Returns its exit code, 128 and the signal's number for one that a
        signal ended, as shells do."""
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
        if self._is_running():
            self.end()
            self._reap()
        self.has_ended = True
        self._tell_watch("ended")
        self._watch.communicate()
        return code if code >= 0 else 128 - code

    def _tell_watch(self, line: object) -> None:
        assert self._watch.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # Somebody has ended it.
            self._watch.stdin.write(f"{line}\n".encode())
            self._watch.stdin.flush()

    def _reap(self) -> None:
        """What has lost its parent is this process's child on Linux; elsewhere nobody tells of its end."""
        with contextlib.suppress(ChildProcessError):
            while True:
                os.waitpid(-self._group, 0)
        while self._is_running():
            time.sleep(0.05)

    def _is_running(self) -> bool:
        try:
            os.killpg(self._group, 0)
        except (ProcessLookupError, PermissionError):
            return False
        return True


@contextlib.contextmanager
def signals() -> Iterator[Callable[[], object]]:
    """Gives a function that returns as soon as a signal has come since its last call, the end of a child (SIGCHLD) among them.

    A system call that waits for the child would not notice a signal that comes right before it: Python would hand that on only
    when the child has ended by itself."""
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
    """Standard input, if it is a terminal: the command's group must be in its foreground to read from it."""

    def __init__(self, group: int) -> None:
        self._group = group
        self._is_there = sys.stdin is not None and sys.stdin.isatty()

    def give(self, sender: int, to: int) -> None:
        """Hands the foreground on, if `sender` has it."""
        if self._is_there and os.tcgetpgrp(0) == sender:
            previous = signal.signal(signal.SIGTTOU, signal.SIG_IGN)
            with contextlib.suppress(OSError):
                os.tcsetpgrp(0, to)
            signal.signal(signal.SIGTTOU, previous)

    def stopped(self, number: int) -> bool:
        """The command was stopped. Returns whether it should go on: at once if it has read too early, after Ctrl-Z when the shell
        lets this process go on too; a SIGSTOP is somebody else's matter."""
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
    """Hands on the signals that end programs. Before the job has begun they end this one, by SystemExit, so that it can clean up;
    those that are ignored (`nohup`) stay ignored."""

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

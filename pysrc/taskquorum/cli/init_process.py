"""Does the work of an init process when an agent is process 1 of a container, which inherits every orphan in it."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from pathlib import Path
from typing import NoReturn


def leave_process_1() -> None:
    """If this is process 1, returns in a child process, while the parent collects orphans and forwards signals.

    Call it before importing the user's code, because threads do not survive a fork. The agent cannot collect orphans itself: it
    would also take the exit codes that its tasks are waiting for.
    """
    if sys.platform != "linux" or os.getpid() != 1:
        return
    handled = {signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2}
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, handled)
    agent = os.fork()
    if agent != 0:
        _supervise(agent, handled)
    _leave_process_group()
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _leave_process_group() -> None:
    """Keeps a signal to process 1's group from arriving twice. A second SIGTERM would make the agent exit without draining."""
    os.setpgid(0, 0)
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
    with contextlib.suppress(OSError), Path("/dev/tty").open("rb", buffering=0) as terminal:
        os.tcsetpgrp(terminal.fileno(), os.getpid())


def _supervise(agent: int, handled: set[signal.Signals]) -> NoReturn:
    while True:
        received = signal.sigwaitinfo(handled)
        if received.si_signo == signal.SIGCHLD:
            _collect(agent)
        elif received.si_signo in (signal.SIGTERM, signal.SIGINT) or _has_handler(received.si_signo):
            os.kill(agent, received.si_signo)


def _has_handler(number: int) -> bool:
    """Returns whether the agent handles a signal. Process 1 ignores all others, so they must not end the agent."""
    # /proc may belong to an outer namespace, in which the agent has another id. The agent is the oldest child.
    with contextlib.suppress(OSError, IndexError):
        agent = Path("/proc/thread-self/children").read_text().split()[0]
        caught = Path("/proc", agent, "status").read_text().split("SigCgt:")[1].split()[0]
        return bool(int(caught, 16) >> (number - 1) & 1)
    return False


def _collect(agent: int) -> None:
    """Collects all children that have ended. If the agent is among them, exits with its exit code."""
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == 0:
            return
        if pid == agent:
            code = os.waitstatus_to_exitcode(status)
            os._exit(code if code >= 0 else 128 - code)

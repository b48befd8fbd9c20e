"""Does the work of an init process when an agent is process 1 of a container, which inherits every orphan in it."""

from __future__ import annotations

import os
import signal
import sys
from typing import Final, NoReturn

_SI_KERNEL: Final = 0x80
"""The `si_code` of a signal that the kernel sent, such as Ctrl-C in a terminal.

The agent receives such a signal directly, so it is not forwarded. A second one would make the agent exit without draining.
"""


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
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _supervise(agent: int, handled: set[signal.Signals]) -> NoReturn:
    while True:
        received = signal.sigwaitinfo(handled)
        if received.si_signo == signal.SIGCHLD:
            _collect(agent)
        elif received.si_code != _SI_KERNEL:
            os.kill(agent, received.si_signo)


def _collect(agent: int) -> None:
    """Collects all children that have ended. If the agent is among them, exits with its exit code."""
    while True:
        pid, status = os.waitpid(-1, os.WNOHANG)
        if pid == 0:
            return
        if pid == agent:
            code = os.waitstatus_to_exitcode(status)
            os._exit(code if code >= 0 else 128 - code)

"""Gives a forked process, such as a worker of `multiprocessing`, the default handling of the signals that stop an agent.

It would otherwise ignore them, and pass them to the agent through the inherited socket that wakes the event loop.
"""

from __future__ import annotations

import functools
import os
import signal
import threading
from typing import Final

_forking: Final = threading.local()


@functools.cache
def reset_signals_in_forks() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_reset)


def _block() -> None:
    """Holds back a signal that arrives before the child has reset its handlers."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGINT))


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _reset() -> None:
    if signal.set_wakeup_fd(-1) != -1:  # An event loop of the parent was handling signals.
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
    _unblock()

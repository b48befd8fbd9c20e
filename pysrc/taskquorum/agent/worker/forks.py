"""Keeps a process that a task starts, such as a worker of `multiprocessing`, from acting as the agent.

A forked process would ignore the signals that stop the agent, and pass them to it through the inherited socket that wakes the
event loop. Any other worker imports the program again, and would run a second agent.
"""

from __future__ import annotations

import contextlib
import functools
import os
import signal
import sys
import threading
import traceback
from collections.abc import Iterator
from typing import Final

_forking: Final = threading.local()
_agent_has_signals = False


def is_loading_main_module() -> bool:
    """Returns whether `multiprocessing` is running the program's main module again, to prepare a worker."""
    frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
    return any(frame.f_code.co_name == "<module>" and frame.f_globals.get("__name__") == "__mp_main__" for frame in frames)


@contextlib.contextmanager
def with_default_signals() -> Iterator[None]:
    """Resets the signals in every process that is forked during the block, in which the agent handles them."""
    global _agent_has_signals
    _register_hooks()
    _agent_has_signals = True
    try:
        yield
    finally:
        _agent_has_signals = False


@functools.cache
def _register_hooks() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_reset)


def _block() -> None:
    """Holds back a signal that arrives before the child has reset its handlers."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGINT))


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _reset() -> None:
    global _agent_has_signals
    if _agent_has_signals:
        _agent_has_signals = False
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
    _unblock()

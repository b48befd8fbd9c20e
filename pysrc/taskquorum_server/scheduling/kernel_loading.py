"""When the kernels become machine code (`kernels.jit`).

A node decides with interpreted kernels from its first second on. Reading machine code that a wheel has brought, or that this
machine has compiled before, takes a second or two in another thread. Where there is none, which is so after a build from source,
after each release of numba and on other processors than x86-64 with AVX2, a process of its own compiles it for minutes at low
priority, and the node goes on deciding meanwhile.
"""

from __future__ import annotations

import gc
import logging
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

from taskquorum_server.scheduling.kernels import jit, prebuilt

LOG = logging.getLogger("taskquorum.policy")
BUSY_SHARE: Final = 0.05
"""Interpreted kernels may take this share of a processor on average, and `BUSY_S` beyond it."""
BUSY_S: Final = 0.5
LARGE_BATCH: Final = 1_000
"""Operations that are worth a second of waiting for machine code."""
COMPILING_S: Final = 3_600.0


class KernelLoader:
    """Owned by the policy thread, which calls it between decisions."""

    def __init__(self, wake: Callable[[], None], on_demand: bool = False) -> None:
        """`wake` ends the policy thread's wait. `on_demand`: machine code is loaded only once interpreted kernels are too slow; a
        small cluster saves the memory."""
        self._wake = wake
        self._preparing: threading.Thread | None = None
        self._is_prepared = False
        self._busy_s = 0.0
        self._since = time.monotonic()
        if not on_demand:
            self._prepare()

    def before_turn(self, operations: int) -> None:
        """The policy is about to apply so many operations."""
        if not jit.is_interpreted():
            return
        if operations > LARGE_BATCH and prebuilt.available():
            self._prepare()
            assert self._preparing is not None
            self._preparing.join()
        if self._is_prepared:
            self._is_prepared = False
            jit.use_machine_code()

    def after_turn(self, busy_s: float) -> None:
        """Applying and deciding took so much processor time; waiting for a busy machine is no reason to compile."""
        if jit.is_interpreted() and self._preparing is None:
            now = time.monotonic()
            self._busy_s = max(0.0, self._busy_s - BUSY_SHARE * (now - self._since)) + busy_s
            self._since = now
            if self._busy_s > BUSY_S:
                self._prepare()

    def _prepare(self) -> None:
        if self._preparing is None:
            self._preparing = threading.Thread(target=self._run, name="taskquorum-kernels", daemon=True)
            self._preparing.start()

    def _run(self) -> None:
        """All that takes time: a leader that loaded between two decisions would assign nothing for seconds."""
        if not prebuilt.available() and not _compile():
            return
        _load()
        self._is_prepared = True
        self._wake()


def _load() -> None:
    from taskquorum_server.scheduling.warmup import call_all_kernels

    started = time.monotonic()
    with jit.machine_code_in_this_thread():
        call_all_kernels()
    LOG.info("placement kernels in machine code loaded in %.1f s", time.monotonic() - started)
    gc.freeze()  # The objects of numba stay for good, and each full collection would visit them while requests wait.


def _compile() -> bool:
    """Whether this machine keeps compiled kernels now."""
    LOG.info("compiling the placement kernels for this machine in the background; until then they are interpreted")
    command = [sys.executable, "-m", "taskquorum_server.scheduling.warmup", "--background"]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMPILING_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        LOG.warning("placement kernels stay interpreted, which is slow for large clusters: %s", error)
        return False
    if done.returncode != 0:
        reason = (done.stderr.strip().splitlines() or ["no reason given"])[-1]
        LOG.warning("placement kernels stay interpreted, which is slow for large clusters: %s", reason)
    return done.returncode == 0

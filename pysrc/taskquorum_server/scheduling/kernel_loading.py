"""Decides when to switch from interpreted kernels to machine code (see `kernels.jit`).

If compiled kernels came with the wheel or were built on this machine before, a node loads them when it starts, which takes
milliseconds. Otherwise it schedules with interpreted kernels while a low-priority subprocess compiles them, which takes minutes.
That happens after a source build, and on processors other than x86-64 with AVX2.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable
from typing import Final

from taskquorum_server.scheduling.kernels import jit, library

LOG = logging.getLogger("taskquorum.policy")
BUSY_SHARE: Final = 0.05
"""Fraction of a CPU that the interpreted scheduling code may use on average. Once it has used `BUSY_S` seconds more than that,
the kernels are compiled.
"""
BUSY_S: Final = 0.5


class KernelLoader:
    """Loads the compiled kernels, or has them compiled in the background. The policy thread calls it between decisions."""

    def __init__(self, wake: Callable[[], None], on_demand: bool = False) -> None:
        """Loads the compiled kernels if they exist, and otherwise starts compiling them.

        With numba's setting `NUMBA_DISABLE_JIT=1`, the kernels are always interpreted.

        Args:
            wake: Interrupts the policy thread's wait.
            on_demand: Only compile when the interpreted kernels are too slow. This saves the compiler's memory and CPU time in
                small clusters.
        """
        self._wake = wake
        is_enabled = os.environ.get("NUMBA_DISABLE_JIT", "0") in ("", "0")
        self._ready = library.load() if is_enabled else None
        self._may_compile = is_enabled and self._ready is None
        self._busy_s = 0.0
        self._since = time.monotonic()
        if self._may_compile and not on_demand:
            self._start_compiling()

    def before_turn(self) -> None:
        """Switches to the compiled kernels if they are ready."""
        if self._ready is not None:
            compiled, self._ready = self._ready, None
            jit.use_machine_code(compiled)
            LOG.info("placement kernels in machine code loaded from %s", compiled.path)

    def after_turn(self, busy_s: float) -> None:
        """Records the CPU time of the scheduler's last iteration, and starts compiling the kernels if it uses too much.

        Wall time is not used, because a machine that is busy with other work is no reason to compile.
        """
        if self._may_compile:
            now = time.monotonic()
            self._busy_s = max(0.0, self._busy_s - BUSY_SHARE * (now - self._since)) + busy_s
            self._since = now
            if self._busy_s > BUSY_S:
                self._start_compiling()

    def _start_compiling(self) -> None:
        self._may_compile = False
        threading.Thread(target=self._compile, name="taskquorum-kernels", daemon=True).start()

    def _compile(self) -> None:
        LOG.info("compiling the placement kernels for this machine in the background; until then they are interpreted")
        try:
            self._ready = library.build()
        except library.KernelsUnavailableError as error:
            LOG.warning(
                "compiling the placement kernels failed: %s. They stay interpreted, which is slow for large clusters. To "
                "retry, run `python -m taskquorum_server.scheduling.warmup` and restart the node.",
                error,
            )
        else:
            self._wake()

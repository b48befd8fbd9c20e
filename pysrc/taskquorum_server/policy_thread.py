"""The leader's policy in a thread of its own, which imports what it needs itself.

Loading numpy takes a good part of a node's start. Meanwhile the node votes, serves and accepts tasks.
"""

from __future__ import annotations

import gc
import logging
import threading
from collections.abc import Callable

from taskquorum_server import _native
from taskquorum_server.scheduling.query_queue import PolicyQueryQueue
from taskquorum_server.services import Services

LOG = logging.getLogger("taskquorum.policy")


class PolicyThread:
    """Ends by `stop`, or with `on_failed()`, called on it, when it cannot go on."""

    def __init__(self, native: _native.Node, services: Services, on_failed: Callable[[], None], small: bool = False) -> None:
        """`small`: as in `config.Config`."""
        self._native = native
        self._services = services
        self._on_failed = on_failed
        self._small = small
        self._stopping = threading.Event()
        self._loaded = False
        self._thread = threading.Thread(target=self._run, name="taskquorum-policy", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()

    def join(self, timeout_s: float) -> None:
        """Waits for its end; not for what it is still loading, which touches nothing."""
        if self._loaded:
            self._thread.join(timeout_s)

    def _run(self) -> None:
        try:
            import numpy as np

            from taskquorum_server.scheduling.kernel_loading import KernelLoader
            from taskquorum_server.scheduling.runner import Stats, run_policy

            # What is loaded stays for good: the garbage collector need not visit it. `cli/serve.py` turned it off.
            gc.freeze()
            gc.enable()
            self._loaded = True
            stats, queries = Stats(), PolicyQueryQueue(self._services.loop, self._native.policy_wake)
            self._services.metrics.policy = stats.counters
            self._services.policy_queries = queries
            kernels = KernelLoader(self._native.policy_wake, on_demand=self._small)
            # Hashes overflow on purpose.
            with np.errstate(over="ignore"):
                run_policy(self._native, self._stopping, stats, queries=queries, kernels=kernels)
        except Exception:  # Top-level handler: without a policy nothing is assigned, so another node must lead.
            LOG.exception("policy thread failed: this node cannot assign tasks")
            self._on_failed()

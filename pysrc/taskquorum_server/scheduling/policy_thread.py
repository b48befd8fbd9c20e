"""Runs the scheduling policy on its own thread, and restarts the policy when it fails.

The thread imports numpy itself, because that takes a large part of the startup time. The node can already vote, serve requests
and accept tasks during the import.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from asyncio import AbstractEventLoop
from collections.abc import Callable

from taskquorum_server import _native
from taskquorum_server.alerts.monitor import AlertMonitor
from taskquorum_server.alerts.rules import PolicyHealth
from taskquorum_server.metrics.exporter import Metrics
from taskquorum_server.node.node import Node, guarded
from taskquorum_server.process import collector
from taskquorum_server.scheduling.policy_queries import PolicyQueries
from taskquorum_server.scheduling.query_queue import PolicyQueryQueue
from taskquorum_server.scheduling.recovery import Recovery

LOG = logging.getLogger("taskquorum.policy")


class PolicyThread:
    """Runs the policy until `stop` is called. A policy failure never stops the node."""

    def __init__(
        self,
        native: _native.Node,
        node: Node,
        loop: AbstractEventLoop,
        queries: PolicyQueries,
        metrics: Metrics,
        alerts: AlertMonitor,
        small: bool = False,
    ) -> None:
        """Creates the thread without starting it. With `small`, missing kernels are compiled only on demand."""
        self._native = native
        self._node = node
        self._loop = loop
        self._queries = queries
        self._metrics = metrics
        self._alerts = alerts
        self._small = small
        self._stopping = threading.Event()
        self._loaded = False
        self._recovery = Recovery()
        self._failures = 0
        self._thread = threading.Thread(target=self._run, name="taskquorum-policy", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()

    def join(self, timeout_s: float) -> None:
        """Waits for the thread to exit. Returns at once if the thread is still importing modules, because it uses no node state
        until then.
        """
        if self._loaded:
            self._thread.join(timeout_s)

    def _run(self) -> None:
        run: Callable[[], None] | None = None
        is_restart = False
        while not self._stopping.is_set():
            try:
                run = run or self._load()
                if is_restart:
                    self._native.policy_restart(self._recovery.left_out)
                run()
            except Exception:  # Top-level handler: the node keeps serving, and the policy restarts.
                if not self._stopping.is_set():
                    LOG.exception("the scheduling policy failed and will restart; please report this error")
                has_failed = True
            else:
                has_failed = False
            is_restart = True
            # Recover outside the except block, so that the traceback no longer keeps the failed policy's memory alive.
            if has_failed and not self._stopping.is_set():
                self._recover()

    def _load(self) -> Callable[[], None]:
        """Imports the policy, and returns the function that runs it."""
        try:
            import numpy as np

            from taskquorum_server.scheduling.kernel_loading import KernelLoader
            from taskquorum_server.scheduling.runner import Stats, run_policy
        finally:
            collector.start()  # `cli/serve.py` disabled the garbage collector to speed up imports.
        self._loaded = True
        stats = Stats()
        queries = PolicyQueryQueue(self._loop, self._native.policy_wake)
        self._metrics.policy = stats.counters
        self._queries.queue = queries
        kernels = KernelLoader(self._native.policy_wake, on_demand=self._small)

        def run() -> None:
            # The kernels' hash functions overflow on purpose.
            with np.errstate(over="ignore"):
                run_policy(self._native, self._stopping, stats, queries=queries, kernels=kernels, after_turn=self._after_turn)

        return run

    def _after_turn(self, is_deciding: bool) -> bool:
        if self._recovery.on_turn(is_deciding, time.monotonic()):
            self._report()
            return False
        return True

    def _recover(self) -> None:
        self._failures += 1
        tenants: list[str] = []
        with contextlib.suppress(_native.NativeError, MemoryError):
            tenants = self._native.policy_tenants()
        pause_s = self._recovery.on_failure(tenants, time.monotonic())
        self._report()
        if self._recovery.is_hopeless:
            self._loop.call_soon_threadsafe(guarded, self._hand_over, _log_refusal)
        self._stopping.wait(pause_s)

    def _report(self) -> None:
        self._alerts.policy = PolicyHealth(self._failures, tuple(self._recovery.left_out))

    def _hand_over(self) -> None:
        """Transfers leadership, because the failures may be specific to this node, such as low memory or a
        broken installation.
        """
        node = self._node
        if node.is_leader:
            LOG.error(
                "the scheduling policy keeps failing on this node, so it is transferring leadership. Check its memory and "
                "installation."
            )
            node.transfer_leader(None, lambda done, why_not: None if done else _log_refusal(why_not), _log_refusal)


def _log_refusal(reason: object) -> None:
    LOG.warning(
        "the scheduling policy keeps failing on this node, but leadership could not be transferred: %s. Check the earlier "
        "errors.",
        reason,
    )

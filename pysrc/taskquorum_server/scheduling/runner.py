"""The policy thread: waits for deltas, decides in slices, proposes.

What always holds: it wakes for an event or, while a decision is unanswered, a few times a second; it never holds the GIL
through a slice (the kernels release it); a follower does nothing but wait. A refusal needs no code here: it comes back as a
delta.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable
from typing import Any

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.feed import Feed
from taskquorum_server.scheduling.kernel_loading import KernelLoader
from taskquorum_server.scheduling.kernels import jit
from taskquorum_server.scheduling.placement_latency import PlacementLatency
from taskquorum_server.scheduling.policy import Policy
from taskquorum_server.scheduling.query_queue import PolicyQueryQueue


class _ClusterClock:
    """Cluster time between batches: that of the newest batch, plus the time since."""

    def __init__(self) -> None:
        self._ahead_us = 0

    def read(self) -> int:
        return self._ahead_us + time.monotonic_ns() // 1000

    def advance(self, cluster_us: int) -> None:
        self._ahead_us = max(self._ahead_us, cluster_us - time.monotonic_ns() // 1000)

    def reset(self, cluster_us: int) -> None:
        self._ahead_us = cluster_us - time.monotonic_ns() // 1000


class Stats:
    """What the policy did since the start; read by other threads, written by the policy thread alone."""

    def __init__(self) -> None:
        self.machine_code = False
        self.batches = 0
        self.decided = 0
        self.expired = 0
        self.busy = 0
        self.moved = 0
        self.cloned = 0
        self.prefetched = 0
        self.queued = 0
        self.pending = 0
        self.held = 0
        self.caches: dict[str, tuple[int, int]] = {}
        """See `View.caches`."""
        self.judged = 0
        """Attempts whose duration was compared with what was predicted at their start."""
        self.covered = 0
        """How many of them stayed within the bound of 90 %."""
        self.error = 0.0
        """Sum of |ln(actual / predicted)| over them."""
        self.placements = PlacementLatency()

    def counters(self) -> dict[str, Any]:
        """All that is counted, by its name among the metrics."""
        caches: dict[str, float] = {}
        for name, (lookups, misses) in self.caches.items():
            caches |= {f"{name}_cache_hits": lookups - misses, f"{name}_cache_misses": misses}
        return (
            caches
            | self.placements.counters()
            | {
                "policy_decided": self.decided,
                "policy_expired": self.expired,
                "policy_busy": self.busy,
                "policy_machine_code": int(self.machine_code),
                "prediction_judged": self.judged,
                "prediction_covered": self.covered,
                "prediction_log_error": self.error,
            }
        )


def run_policy(
    node: Feed,
    stop: threading.Event,
    stats: Stats | None = None,
    busy: type[Exception] | None = None,
    queries: PolicyQueryQueue | None = None,
    kernels: KernelLoader | None = None,
) -> None:
    """Runs until `stop` is set; meant to be a thread's target. `busy` is the node's exception for a full queue
    (default: the one of `_native`); questions at `queries` are answered between slices,
    and `kernels` may replace the interpreted kernels then.

    Raises what the feed raises when a batch is malformed: a bug, and the caller should end the process.
    """
    if busy is None:
        from taskquorum_server._native import Busy

        busy = Busy
    stats = stats or Stats()
    policy = Policy()
    term = 0
    leading = False
    decide_again = False
    clock = _ClusterClock()
    checked_us = clock.read()
    cpu_s = time.thread_time()
    while not stop.is_set():
        if kernels is not None:
            before_s, cpu_s = cpu_s, time.thread_time()
            kernels.after_turn(cpu_s - before_s)
        wait_ms = k.IDLE_WAIT_MS if not leading or policy.view.pending == 0 else k.PENDING_US // 4000
        if leading:
            wait_ms = min(wait_ms, policy.idle_ms(clock.read()))
        stats.placements.on_wait()
        batch = node.policy_wait(0 if decide_again else wait_ms)
        if kernels is not None:
            kernels.before_turn(0 if batch is None else len(batch))
            stats.machine_code = not jit.is_interpreted()
        stats.placements.on_batch(batch)
        decide_again = False
        if batch is not None:
            stats.batches += 1
            leading = batch.leader
            if not leading:
                policy.view.clear()
            else:
                term = batch.term
                if batch.reset:
                    clock.reset(batch.cluster_us)
                    checked_us = clock.read()
                clock.advance(batch.cluster_us)
                policy.apply(batch, clock.read())
        if queries is not None:
            queries.answer_waiting(policy if leading else None, clock.read())
        if not leading:
            continue
        now_us = clock.read()
        if now_us - checked_us > k.PENDING_US // 4:
            checked_us = now_us
            stats.expired += policy.expire(now_us)
        decide_again = _propose_slice(policy, node, term, now_us, busy, stats, stop.wait)
        if not decide_again:
            stats.placements.on_idle()
            _propose_direct_agents(policy, node, term, now_us, busy)
            _propose_revocations(policy, node, term, now_us, busy, stats)
            _propose_prefetches(policy, node, term, now_us, busy, stats)
        _report_late_deadlines(policy, node, term, now_us, busy)
        predictor = policy.view.predictor
        stats.judged, stats.covered, stats.error = predictor.judged, predictor.covered, predictor.error
        stats.queued, stats.pending, stats.held = policy.view.queued, policy.view.pending, policy.view.held
        stats.caches = policy.view.caches


def _propose_slice(
    policy: Policy, node: Feed, term: int, now_us: int, busy: type[Exception], stats: Stats, pause: Callable[[float], bool]
) -> bool:
    """Decides and proposes one slice; whether another may follow at once."""
    decisions = policy.decide(now_us)
    if decisions is None:
        return False
    try:
        node.policy_assign(
            term, decisions.task_ids, decisions.epochs, decisions.agents, decisions.agent_epochs, decisions.terms,
            decisions.others, decisions.other_terms, policy.direct.with_decision(decisions.rows, now_us),
        )  # fmt: skip
    except busy:
        policy.requeue(decisions)
        policy.direct.clear()
        stats.busy += 1
        pause(k.BUSY_WAIT_MS / 1000)
        return True
    stats.decided += len(decisions)
    stats.placements.on_proposed(decisions.task_ids, policy.view.tasks.ready[decisions.rows], now_us)
    return True


def _propose_direct_agents(policy: Policy, node: Feed, term: int, now_us: int, busy: type[Exception]) -> None:
    """Updates the agents to which the log may assign directly. What is not proposed is sent with the next decision."""
    changed = policy.direct.updates(now_us)
    if changed:
        try:
            node.policy_assign(term, b"", b"", b"", b"", b"", b"", b"", changed)
        except busy:
            policy.direct.clear()


def _propose_revocations(policy: Policy, node: Feed, term: int, now_us: int, busy: type[Exception], stats: Stats) -> None:
    """Proposes revocations and clones. What is not proposed, or refused, is found again: its reservation expires."""
    with contextlib.suppress(busy):
        if (revocations := policy.revoke(now_us)) is not None:
            node.policy_revoke(term, revocations.task_ids, revocations.epochs, revocations.agents, revocations.reasons)
            stats.moved += len(revocations)
        if (clones := policy.clone(now_us)) is not None:
            node.policy_clone(term, clones.task_ids, clones.epochs, clones.agents, clones.agent_epochs, clones.terms)
            stats.cloned += len(clones)


def _propose_prefetches(policy: Policy, node: Feed, term: int, now_us: int, busy: type[Exception], stats: Stats) -> None:
    """Proposes tasks to prefetch. What is not proposed waits as before: the first agent with a free slot gets it."""
    prefetches = policy.prefetch(now_us)
    if prefetches is not None:
        with contextlib.suppress(busy):
            node.policy_fetch_ahead(
                term, prefetches.task_ids, prefetches.epochs, prefetches.agents, prefetches.agent_epochs, prefetches.terms
            )
            stats.prefetched += len(prefetches)


def _report_late_deadlines(policy: Policy, node: Feed, term: int, now_us: int, busy: type[Exception]) -> None:
    """Reports deadlines that will be missed. What is not proposed is found again by the next check."""
    forecasts = policy.forecast_deadlines(now_us)
    if forecasts is not None:
        with contextlib.suppress(busy):
            node.policy_forecast(term, forecasts.task_ids, forecasts.epochs, forecasts.ends_in_ms, forecasts.graph_ends_in_ms)
            policy.mark_reported(forecasts)

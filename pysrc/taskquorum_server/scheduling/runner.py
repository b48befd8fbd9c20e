"""The scheduler thread's main loop, which waits for changes, chooses assignments and proposes them to the log.

The thread wakes up for events, and a few times a second while an assignment is unconfirmed. Compiled kernels release the GIL, so
a long scheduling pass does not block the event loop. On a follower the thread only waits. Rejected assignments need no special
handling, because the node reports their tasks again as ordinary changes.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable
from typing import Any, Final

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.feed import Feed
from taskquorum_server.scheduling.kernel_loading import KernelLoader
from taskquorum_server.scheduling.kernels import jit
from taskquorum_server.scheduling.name_columns import TablesOutgrownError
from taskquorum_server.scheduling.placement_latency import PlacementLatency
from taskquorum_server.scheduling.policy import Policy
from taskquorum_server.scheduling.query_queue import PolicyQueryQueue

COLUMN_CHECK_US: Final = 1_000_000
COLUMN_CHECK_CLASS_US: Final = 200
"""The scheduler periodically checks whether rebuilding its arrays would unblock tasks (see `name_columns`). The interval is
COLUMN_CHECK_US plus this many microseconds for each requirement class.
"""


class _ClusterClock:
    """Estimates the cluster time between batches as the time of the latest batch plus the time elapsed since."""

    def __init__(self) -> None:
        self._ahead_us = 0

    def read(self) -> int:
        return self._ahead_us + time.monotonic_ns() // 1000

    def advance(self, cluster_us: int) -> None:
        self._ahead_us = max(self._ahead_us, cluster_us - time.monotonic_ns() // 1000)

    def reset(self, cluster_us: int) -> None:
        self._ahead_us = cluster_us - time.monotonic_ns() // 1000


class Stats:
    """Counters of the policy since the process started. Only the policy thread writes them, and other threads read them."""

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
        """Lookups and misses of each cache (see `View.caches`)."""
        self.judged = 0
        """Number of attempts whose duration was compared with the prediction made at their start."""
        self.covered = 0
        """Number of attempts, out of those counted in `judged`, that finished within their predicted p90 duration."""
        self.error = 0.0
        """Total prediction error: the sum of |ln(actual duration / predicted median)| over the attempts counted in `judged`."""
        self.placements = PlacementLatency()

    def counters(self) -> dict[str, Any]:
        """Returns the counters, keyed by metric name."""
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
    after_turn: Callable[[bool], bool] = lambda has_view: True,
) -> None:
    """Runs the policy until `stop` is set, the view must be rebuilt, or `after_turn` returns False.

    After a return or an exception, the caller restarts the feed and calls this function again.

    Args:
        node: The source of changes, which also receives the proposals.
        stop: Ends the loop when it is set.
        stats: The counters to update.
        busy: The exception that the node raises for a full queue. Defaults to `_native.Busy`.
        queries: Queries to run between decisions.
        kernels: Switches to compiled kernels between decisions.
        after_turn: Called once per iteration with whether the policy is active as the leader.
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
    checked_us = columns_checked_us = clock.read()
    cpu_s = time.thread_time()
    while not stop.is_set() and after_turn(leading):
        if kernels is not None:
            before_s, cpu_s = cpu_s, time.thread_time()
            kernels.after_turn(cpu_s - before_s)
        wait_ms = k.IDLE_WAIT_MS if not leading or policy.view.pending == 0 else k.PENDING_US // 4000
        if leading:
            wait_ms = min(wait_ms, policy.idle_ms(clock.read()))
        stats.placements.on_wait()
        # A query must see every change that was applied before it was submitted, so it only runs after a later batch was taken.
        asked = 0 if queries is None else queries.waiting
        batch = node.policy_wait(0 if decide_again or asked else wait_ms)
        if kernels is not None:
            kernels.before_turn()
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
                    checked_us = columns_checked_us = clock.read()
                clock.advance(batch.cluster_us)
                try:
                    policy.apply(batch, clock.read())
                except TablesOutgrownError:
                    return
        if queries is not None:
            queries.answer_waiting(policy if leading else None, clock.read(), asked)
        if not leading:
            continue
        now_us = clock.read()
        if now_us - checked_us > k.PENDING_US // 4:
            checked_us = now_us
            stats.expired += policy.expire(now_us)
        if now_us - columns_checked_us > COLUMN_CHECK_US + COLUMN_CHECK_CLASS_US * policy.view.fleet.class_count:
            columns_checked_us = now_us
            if policy.view.would_gain_from_reset():
                return
        decide_again = propose(policy, node, term, now_us, busy, stats, stop.wait)
        predictor = policy.view.predictor
        stats.judged = predictor.judged
        stats.covered = predictor.covered
        stats.error = predictor.error
        stats.queued = policy.view.queued
        stats.pending = policy.view.pending
        stats.held = policy.view.held
        stats.caches = policy.view.caches


def propose(
    policy: Policy, node: Feed, term: int, now_us: int, busy: type[Exception], stats: Stats, pause: Callable[[float], bool]
) -> bool:
    """Makes the decisions that are due and proposes them to the log. Returns whether it should be called again immediately."""
    has_placed = _propose_slice(policy, node, term, now_us, busy, stats, pause)
    if not has_placed:
        stats.placements.on_idle()
        _propose_direct_agents(policy, node, term, now_us, busy)
        _propose_revocations(policy, node, term, now_us, busy, stats)
        _propose_prefetches(policy, node, term, now_us, busy, stats)
    _report_late_deadlines(policy, node, term, now_us, busy)
    return has_placed


def _propose_slice(
    policy: Policy, node: Feed, term: int, now_us: int, busy: type[Exception], stats: Stats, pause: Callable[[float], bool]
) -> bool:
    """Runs one scheduling pass and proposes its assignments to the log. Returns whether another pass should run immediately."""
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
    """Proposes changes to the lists of agents that may receive tasks without going through the scheduler.

    If the node is too busy to accept the proposal, the lists are sent with the next assignments instead.
    """
    changed = policy.direct.updates(now_us)
    if changed:
        try:
            node.policy_assign(term, b"", b"", b"", b"", b"", b"", b"", changed)
        except busy:
            policy.direct.clear()


def _propose_revocations(policy: Policy, node: Feed, term: int, now_us: int, busy: type[Exception], stats: Stats) -> None:
    """Proposes taking attempts away from their agents, and starting second copies of slow ones.

    If a proposal is dropped or rejected, the slot reserved for it expires and a later check tries again.
    """
    with contextlib.suppress(busy):
        if (revocations := policy.revoke(now_us)) is not None:
            node.policy_revoke(term, revocations.task_ids, revocations.epochs, revocations.agents, revocations.reasons)
            stats.moved += len(revocations)
        if (clones := policy.clone(now_us)) is not None:
            node.policy_clone(term, clones.task_ids, clones.epochs, clones.agents, clones.agent_epochs, clones.terms)
            stats.cloned += len(clones)


def _propose_prefetches(policy: Policy, node: Feed, term: int, now_us: int, busy: type[Exception], stats: Stats) -> None:
    """Proposes tasks to prefetch. If the proposal is dropped, the tasks still go to the first agent with a free slot."""
    prefetches = policy.prefetch(now_us)
    if prefetches is not None:
        with contextlib.suppress(busy):
            node.policy_fetch_ahead(
                term, prefetches.task_ids, prefetches.epochs, prefetches.agents, prefetches.agent_epochs, prefetches.terms
            )
            stats.prefetched += len(prefetches)


def _report_late_deadlines(policy: Policy, node: Feed, term: int, now_us: int, busy: type[Exception]) -> None:
    """Reports deadlines that will be missed. If the proposal is dropped, the next check finds them again."""
    forecasts = policy.forecast_deadlines(now_us)
    if forecasts is not None:
        with contextlib.suppress(busy):
            node.policy_forecast(term, forecasts.task_ids, forecasts.epochs, forecasts.ends_in_ms, forecasts.graph_ends_in_ms)
            policy.mark_reported(forecasts)

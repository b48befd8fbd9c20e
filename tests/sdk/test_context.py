"""Tests `ctx.wait`, which is interrupted when the attempt has to stop."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from taskquorum import Cancelled, Context, LeaseLost
from taskquorum.common.lease import Lease


def context(lease: Lease) -> Context:
    return Context({"task_id": "t", "epoch": 1, "task_type": "x"}, {}, lease, lambda: None)


def leased() -> Lease:
    lease = Lease()
    lease.grant(time.monotonic(), 60_000)
    lease.take(("t", 1), time.monotonic())
    return lease


def test_wait_returns_after_its_timeout_or_raises_when_cancelled() -> None:
    ctx = context(leased())
    ctx.wait(0.0)
    ctx._state.ask_to_stop()
    with pytest.raises(Cancelled):
        ctx.wait(60.0)


def test_wait_raises_when_the_attempt_is_lost_and_the_context_stays_lost() -> None:
    """If the same attempt is assigned again, it gets a new context, so the old context keeps raising LeaseLost."""
    lease = leased()
    ctx = context(lease)
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(ctx.wait, 60.0)
        lease.lose(("t", 1))
        ctx._state.lose()
        with pytest.raises(LeaseLost):
            waiting.result(10)
    assert lease.take(("t", 1), time.monotonic())
    with pytest.raises(LeaseLost):
        ctx.check()


def test_wait_raises_when_the_lease_expires() -> None:
    lease = Lease()
    lease.grant(time.monotonic(), 40)
    lease.take(("t", 1), time.monotonic())
    with pytest.raises(LeaseLost):
        context(lease).wait(60.0)

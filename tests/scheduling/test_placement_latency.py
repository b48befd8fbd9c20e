"""Tests that assignment latency is measured from when the assignment became possible, not from when the task became ready."""

from typing import Any

import numpy as np
import pytest

from taskquorum_server.scheduling import placement_latency
from taskquorum_server.scheduling.columns import (
    OP_FREED,
    OP_GONE,
    OP_TAKEN,
)
from taskquorum_server.scheduling.feed import ArrayBatch
from taskquorum_server.scheduling.placement_latency import PlacementLatency

FIRST, SECOND = (np.array([7, number], np.uint64).tobytes() for number in (1, 2))


def news(*deltas: tuple[int, bytes], direct_us: tuple[int, ...] = (), reset: bool = False) -> ArrayBatch:
    batch = ArrayBatch()
    batch.reset = reset
    batch.op = np.array([kind for kind, _ in deltas], np.uint8)
    batch.task = np.frombuffer(b"".join(task for _, task in deltas), np.uint64)
    batch.direct_us = np.array(direct_us, np.uint64)
    return batch


class Policy:
    """Simulates the policy thread's loop on a fake clock in microseconds. Cluster time is one second ahead of that clock."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 0
        monkeypatch.setattr(placement_latency, "_now_us", lambda: self.now)
        self.seen = PlacementLatency()

    def on_batch(self, at: int, batch: Any = None, asked: int | None = None) -> None:
        self.now = at - 50_000 if asked is None else asked
        self.seen.on_wait()
        self.now = at
        self.seen.on_batch(batch)

    def on_proposed(self, task: bytes, ready: int) -> None:
        self.seen.on_proposed(task, np.array([ready + 1_000_000]), self.now + 1_000_000)

    def took(self) -> tuple[int, int]:
        shown = self.seen.counters()["placement_us"]
        return shown["count"], shown["sum"]


def test_waiting_for_an_agent_does_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    """A task waits 100 ms for another attempt to finish and is assigned 3 ms later. Only the 3 ms count."""
    policy = Policy(monkeypatch)
    policy.seen.on_idle()
    policy.on_batch(100_000, news((OP_FREED, SECOND)))
    policy.on_proposed(FIRST, ready=0)
    policy.on_batch(103_000, news((OP_TAKEN, FIRST)))
    assert policy.took() == (1, 3_000)


def test_waiting_for_the_policy_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    """If an agent was free, latency counts from when the task became ready.

    Capacity that was already free when the policy asked for a batch counts as free since the previous batch.
    """
    policy = Policy(monkeypatch)
    policy.on_batch(10_000, news())
    policy.on_proposed(FIRST, ready=9_000)
    policy.seen.on_idle()
    policy.on_batch(30_000, news((OP_TAKEN, FIRST), (OP_FREED, FIRST)), asked=29_990)
    assert policy.took() == (1, 20_000)
    policy.on_proposed(SECOND, ready=0)
    policy.now = 40_000
    assert policy.seen.counters()["placement_oldest_seconds"] == 0.03


def test_rejected_assignments_are_counted_separately(monkeypatch: pytest.MonkeyPatch) -> None:
    policy = Policy(monkeypatch)
    policy.on_batch(1_000, news())
    policy.on_proposed(FIRST, ready=1_000)
    policy.on_batch(2_000, news((OP_GONE, FIRST)))
    shown = policy.seen.counters()
    assert (shown["placements_refused"], shown["placement_oldest_seconds"], policy.took()) == (1, 0.0, (0, 0))


def test_a_direct_assignment_takes_as_long_as_its_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    policy = Policy(monkeypatch)
    policy.on_batch(2_000, news((OP_TAKEN, FIRST), (OP_TAKEN, SECOND), direct_us=(150, 700_000)))
    assert policy.took() == (2, 700_150)
    assert policy.seen.counters()["placement_us"]["buckets"][0] == (200, 1)

"""Microbenchmarks of the scheduling kernels: applying changes and placing tasks, singly and in batches of 64."""

import itertools
import sys
from pathlib import Path
from typing import Any

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests" / "scheduling"))

from model import FakeBatch, agent_told, class_told

from taskquorum_server.scheduling.constants import DECISION_TASKS
from taskquorum_server.scheduling.feed import ArrayBatch
from taskquorum_server.scheduling.policy import Policy
from taskquorum_server.scheduling.warmup import warm


class Frozen:
    """A batch that caches its columns as bytes, which is how the node delivers them."""

    def __init__(self, batch: ArrayBatch) -> None:
        self._batch = batch
        self._columns: dict[str, tuple[str, bytes]] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._batch, name)

    def __len__(self) -> int:
        return len(self._batch)

    def column(self, name: str) -> tuple[str, bytes]:
        if name not in self._columns:
            self._columns[name] = self._batch.column(name)
        return self._columns[name]


@pytest.mark.parametrize("size", [1, 64])
@pytest.mark.parametrize("agents", [8, 64, 1000])
def test_ready_decide_free(benchmark, agents: int, size: int) -> None:
    """Measures one round in which `size` tasks become ready, are placed, and finish."""
    warm()
    policy = Policy()
    told = [agent_told(number, resources=[["slots", 64]]) for number in range(agents)]
    policy.apply(Frozen(FakeBatch(reset=True, told_classes=[class_told(0)], told_agents=told)), 0)
    ready, gone = FakeBatch(), FakeBatch()
    for number in range(size):
        ready.add("ready", number, position=number)
        gone.add("gone", number)
    ready, gone = Frozen(ready), Frozen(gone)

    def turn() -> None:
        policy.apply(ready, 0)
        placed = 0
        while placed < size:  # A decision stops early when it has used up its work limit (DECISION_WORK).
            placed += len(policy.decide(0))
        policy.apply(gone, 0)

    benchmark(turn)


def test_decide_in_a_long_queue(benchmark) -> None:
    """Measures one decision with 100,000 queued tasks in 64 classes and 1,000 agents."""
    warm()
    policy = Policy()
    classes = [class_told(number, capabilities=[[f"c{number % 8}", 1000, 1000]]) for number in range(64)]
    agents = [
        agent_told(number, resources=[["slots", 1 << 20]], capabilities=[[f"c{at}", 500 * (number % 20)] for at in range(8)])
        for number in range(1000)
    ]
    policy.apply(Frozen(FakeBatch(reset=True, told_classes=classes, told_agents=agents)), 0)
    count = 100_000
    batch = FakeBatch(reset=False)
    batch.rows = [{"op": "ready", "task": number, "klass": number % 64, "order": number} for number in range(count)]
    policy.apply(batch, 0)
    turns = itertools.count()

    def turn() -> None:
        next(turns)
        decisions = policy.decide(0)
        assert 0 < len(decisions) <= DECISION_TASKS
        policy.requeue(decisions)

    benchmark(turn)

"""Tests the generalised assignment solver. It must place all tasks within capacity, at close to the optimal cost."""

import itertools
import time

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from taskquorum_server.scheduling.generalized_assignment import solve
from taskquorum_server.scheduling.kernels.generalized_assignment_kernels import greedy


@pytest.fixture(scope="module", autouse=True)
def compiled() -> None:
    """Compiles the kernels first, so that compilation does not use up a test's time budget."""
    for _ in range(2):
        solve(np.ones((2, 2), np.int32), np.ones((2, 2, 1), np.int64), np.ones((2, 1), np.int64), 5.0)


@settings(max_examples=40, deadline=None)
@given(st.integers(0, 10_000), st.integers(1, 6), st.integers(2, 3), st.sampled_from([1, 4]))
def test_small_batches_are_placed_at_the_optimum(seed: int, n: int, m: int, width: int) -> None:
    """The capacities are derived from a known solution, so one always exists. The optimum is found by brute force."""
    rng = np.random.default_rng(seed)
    cost = rng.integers(1, 50, (n, m)).astype(np.int32)
    size = rng.integers(1, 20, (n, m, width))
    capacity = np.zeros((m, width), np.int64)
    planted = rng.integers(0, m, n)
    np.add.at(capacity, planted, size[np.arange(n), planted])
    agent = solve(cost, size, capacity, 8.0)
    assert (agent >= 0).all()
    load = np.zeros_like(capacity)
    np.add.at(load, agent, size[np.arange(n), agent])
    assert (load <= capacity).all()
    best = min(
        sum(int(cost[j, a]) for j, a in enumerate(choice))
        for choice in itertools.product(range(m), repeat=n)
        if all((sum(size[j, b] for j, b in enumerate(choice) if b == a) <= capacity[a]).all() for a in set(choice))
    )
    assert int(cost[np.arange(n), agent].sum()) <= 1.1 * best + 1


def test_mismatched_array_shapes_are_rejected() -> None:
    with pytest.raises(ValueError, match="must have shapes"):
        solve(np.ones((2, 3), np.int32), np.ones((2, 2, 1), np.int64), np.ones((3, 1), np.int64), 1.0)
    assert solve(np.ones((0, 3), np.int32), np.ones((0, 3, 1), np.int64), np.ones((3, 1), np.int64), 1.0).size == 0


def test_a_task_without_room_pushes_another_aside() -> None:
    """Sizes 5, 4, 6 and 5 go to two agents of capacity 10. The last task fits only after the task of size 4 moves."""
    size = np.repeat(np.array([5, 4, 6, 5])[:, None, None], 2, axis=1)
    reduced = np.array([[0.0, 9.0], [0.0, 8.0], [7.0, 0.0], [0.0, 1.0]])
    agent = np.empty(4, np.int32)
    assert greedy(reduced, size, np.full((2, 1), 10), agent)
    assert agent.tolist() == [0, 1, 1, 0]


def test_the_result_does_not_depend_on_the_speed_of_the_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    rng = np.random.default_rng(1)
    cost, size = rng.integers(10, 51, (60, 6)).astype(np.int32), rng.integers(5, 26, (60, 6, 1))
    capacity = (0.8 * size.sum(axis=0) / 6).astype(np.int64)
    usual, seconds = solve(cost, size, capacity, 6.0), itertools.count()
    for clock in ("perf_counter", "monotonic"):
        monkeypatch.setattr(time, clock, lambda: next(seconds))
    assert (solve(cost, size, capacity, 6.0) == usual).all() and next(seconds) == 0

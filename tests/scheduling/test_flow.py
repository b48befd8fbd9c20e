"""Compares the min-cost flow from task classes to agents with SciPy's assignment of individual tasks to individual slots."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.kernels.flow_kernels import assign

linear_sum_assignment = pytest.importorskip("scipy.optimize").linear_sum_assignment

UNPLACED = 1 << 40


def placed(
    cost: np.ndarray, count: np.ndarray, slots: np.ndarray, slope: np.ndarray, work: int = 1 << 40
) -> tuple[np.ndarray, int]:
    """Returns the kernel's assignment as a matrix of task counts by class and agent, and the number of unplaced tasks."""
    classes, agents = cost.shape
    width = max(1, min(classes, int(slots.max(initial=1))))
    held, amount, kinds = np.zeros((agents, width), np.int64), np.zeros((agents, width), np.int64), np.zeros(agents, np.int64)
    left_out = assign(cost, count, slots, slope, work, held, amount, kinds)
    answer = np.zeros((classes, agents), np.int64)
    for agent in range(agents):
        for at in range(kinds[agent]):
            answer[held[agent, at], agent] += amount[agent, at]
    return answer, left_out


def least_cost(cost: np.ndarray, count: np.ndarray, slots: np.ndarray, slope: np.ndarray) -> int:
    """Returns the minimum cost according to SciPy. Extra columns with a high cost represent leaving a task unplaced."""
    rows = np.repeat(np.arange(len(count)), count)
    agents = np.repeat(np.arange(len(slots)), slots)
    nth = np.concatenate([np.arange(n) for n in slots]) if len(slots) else np.zeros(0, np.int64)
    whole = cost[np.ix_(rows, agents)].astype(float)
    whole = np.where(whole < 0, 4.0 * UNPLACED, whole + slope[agents] * nth)
    whole = np.hstack([whole, np.full((len(rows), len(rows)), float(UNPLACED))])
    return int(whole[linear_sum_assignment(whole)].sum())


@settings(max_examples=300, deadline=None)
@given(st.integers(0, 1 << 30), st.integers(1, 7), st.integers(1, 7), st.sampled_from([0, 3]))
def test_no_assignment_costs_less(seed: int, k: int, m: int, steepest: int) -> None:
    """The inputs have many tied costs, some agents without free slots, and either more or fewer tasks than slots."""
    rng = np.random.default_rng(seed)
    cost = rng.integers(-2, 10, (k, m)).clip(-1)
    count, slots, slope = rng.integers(0, 5, k), rng.integers(0, 4, m), rng.integers(0, steepest + 1, m)
    answer, left_out = placed(cost, count, slots, slope)
    assert (answer.sum(axis=0) <= slots).all() and answer.sum() + left_out == count.sum()
    assert (answer[cost < 0] == 0).all()
    used = answer.sum(axis=0)
    total = int((answer * cost).sum() + (slope * used * (used - 1) // 2).sum()) + left_out * UNPLACED
    assert total == least_cost(cost, count, slots, slope)


@pytest.mark.parametrize("n", [64, 256])
def test_single_tasks_on_single_slots_cost_the_least(n: int) -> None:
    rng = np.random.default_rng(n)
    cost = rng.integers(0, 10_000, (n, n))
    ones = np.ones(n, np.int64)
    answer, left_out = placed(cost, ones, ones, 0 * ones)
    assert left_out == 0
    assert (answer * cost).sum() == cost[linear_sum_assignment(cost)].sum()


def test_many_classes_are_all_placed_close_to_the_least_cost() -> None:
    """There are too many classes to match each against every agent. All classes prefer the same agents, and no slot is spare."""
    rng = np.random.default_rng(3)
    n = k.FLOW_CLASSES + 100
    score = np.minimum(10_000, rng.integers(0, 6000, (n, n)) + rng.integers(0, 5000, n)) // 50 * 50
    ones = np.ones(n, np.int64)
    answer, left_out = placed(10_000 - score, ones, ones, 0 * ones)
    assert left_out == 0 and (answer.sum(axis=0) == 1).all()
    assert (answer * score).sum() >= 0.99 * score[linear_sum_assignment(-score)].sum()


def test_the_solver_gives_up_at_its_work_limit() -> None:
    cost = np.random.default_rng(1).integers(0, 100, (20, 20))
    ones = np.ones(20, np.int64)
    assert placed(cost, ones, ones, 0 * ones, work=50)[1] == -1

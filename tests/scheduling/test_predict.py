"""Compares predicted task durations with the actual durations."""

import heapq
import math
import sys
from pathlib import Path

import numpy as np
import pytest

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told
from test_policy import start

from taskquorum_server.scheduling.columns import MEAN_RUN_US
from taskquorum_server.scheduling.policy import Policy

SECOND = 1_000_000


def one_by_one(policy: Policy, seconds: np.ndarray, sizes: np.ndarray | None = None) -> None:
    """Runs tasks of class 0 with the given durations, one after another."""
    now = 0
    for task, lasts in enumerate((seconds * SECOND).astype(int).tolist()):
        began, ended = FakeBatch(), FakeBatch()
        began.add("taken", task, size=0 if sizes is None else int(sizes[task]))
        policy.apply(began, now)
        now += lasts
        ended.add("freed", task, run_us=lasts, success=1)
        policy.apply(ended, now)


@pytest.mark.parametrize("spread", [0.2, 1.0])
@pytest.mark.slow_cases
def test_the_p90_covers_nine_of_ten_tasks(spread: float) -> None:
    """For 4,000 lognormal durations, the p90 predicted at each task's start covers 88 to 92 % of them."""
    policy, batch = start([class_told(0)], [agent_told(0)])
    policy.apply(batch, 0)
    one_by_one(policy, np.random.default_rng(1).lognormal(5, spread, 4000))
    seen = policy.view.predictor
    assert seen.judged >= 3_999
    assert 0.88 <= seen.covered / seen.judged <= 0.92
    assert seen.error / seen.judged <= spread, "the error of the p50 should be smaller than the spread"


def test_size_hints_affect_predictions_only_if_they_correlate_with_durations() -> None:
    """Predicts the duration of a task that is 100 times larger than average.

    If durations grow with the square root of the size, the prediction is 10 times longer. If they are unrelated to the size, it
    stays about the same.
    """
    rng = np.random.default_rng(2)
    sizes = np.round(np.exp(rng.normal(10, 1, 300)))
    for power in (0.5, 0.0):
        policy, batch = start([class_told(0)], [agent_told(0)])
        policy.apply(batch, 0)
        one_by_one(policy, 30 * (sizes / math.exp(10)) ** power * rng.lognormal(0, 0.05, 300), sizes)
        forecast = policy.view.predictor.forecast
        larger = forecast(0, 0, round(math.exp(10) * 100))[0] / forecast(0, 0, round(math.exp(10)))[0]
        assert larger == pytest.approx(100**power, rel=0.25)


def test_short_tasks_that_finish_first_do_not_bias_the_prediction() -> None:
    """When the 10 shortest of 100 tasks have finished, the predicted p50 exceeds all their durations, because 90 still run."""
    policy, batch = start([class_told(0)], [agent_told(0, resources=[["slots", 100]])])
    for task in range(100):
        batch.add("taken", task)
    policy.apply(batch, 0)
    lasts = np.sort(np.random.default_rng(3).lognormal(math.log(100), 0.5, 100) * SECOND).astype(int)
    for task in range(10):
        ended = FakeBatch()
        ended.add("freed", task, run_us=int(lasts[task]), success=1)
        policy.apply(ended, int(lasts[task]))
    assert policy.view.shares.median[0] > lasts[9]


def p50s(starts: list[int], lasts: list[int], at_once: int) -> np.ndarray:
    """Simulates tasks of one class and returns the predicted p50, in seconds, after each task finishes.

    Each task starts at its time in `starts`, or later if all `at_once` slots are busy, and runs for its duration in `lasts`. Both
    are in microseconds.
    """
    policy, batch = start([class_told(0)], [agent_told(0, resources=[["slots", at_once]])])
    policy.apply(batch, 0)
    running: list[tuple[int, int, int]] = []
    found = []
    for task, (begins, took) in enumerate(zip([*starts, math.inf], [*lasts, 0], strict=True)):
        while running and (running[0][0] <= begins or len(running) == at_once):
            now, ended, ran = heapq.heappop(running)
            batch = FakeBatch()
            batch.add("freed", ended, run_us=ran, success=1)
            policy.apply(batch, now)
            found.append(policy.view.shares.median[0] / SECOND)
            begins = max(begins, now)
        if begins < math.inf:
            batch = FakeBatch()
            batch.add("taken", task)
            policy.apply(batch, begins)
            heapq.heappush(running, (begins + took, task, took))
    return np.array(found)


@pytest.mark.parametrize("spread", [0.3, 1.5, 2.0])
@pytest.mark.parametrize("at_once", [8, 64])
@pytest.mark.slow_cases
def test_under_a_steady_load_of_unequal_tasks_the_p50_is_their_median(spread: float, at_once: int) -> None:
    """Tasks with a median of 0.3 s arrive at random, and on average `at_once` of them are running.

    At any moment most of the running tasks are long ones, which must not inflate the predicted median.
    """
    rng = np.random.default_rng(4)
    count = 20 * at_once + 500
    lasts = rng.lognormal(math.log(0.3), spread, count)
    starts = np.cumsum(rng.exponential(0.3 * math.exp(spread**2 / 2) / at_once, count))
    found = p50s((starts * SECOND).astype(int).tolist(), (lasts * SECOND + 1).astype(int).tolist(), 10 * at_once)
    off = np.abs(np.log(found[count // 4 : count * 3 // 4] / 0.3))
    assert np.median(off) < math.log(2.0)
    assert np.quantile(off, 0.95) < math.log(5.0)


@pytest.mark.parametrize("tasks", [100, 1000])
def test_the_median_of_a_burst_is_known_when_half_of_it_has_finished(tasks: int) -> None:
    """All tasks arrive at once on 100 slots. Neither the short finished tasks nor the long running ones may bias the median."""
    lasts = (np.random.default_rng(5).lognormal(0, 1.5, tasks) * SECOND + 1).astype(int)
    found = p50s([0] * tasks, lasts.tolist(), 100)
    assert abs(math.log(found[tasks // 2] / (np.median(lasts) / SECOND))) < math.log(2.5)


def test_an_unknown_class_is_forecast_by_its_type_then_by_everything() -> None:
    policy, batch = start([class_told(0), class_told(1, resources=[["slots", 2]]), class_told(2, task_type="u")], [agent_told(0)])
    policy.apply(batch, 0)
    one_by_one(policy, np.full(20, 5.0))
    forecast = policy.view.predictor.forecast
    assert [forecast(*asked)[3] for asked in ((0, 0), (1, 0), (2, 1), (None, None))] == ["class", "type", "all", "all"]
    assert forecast(1, 0)[0] == pytest.approx(5000, rel=0.01)


def test_an_attempt_too_short_to_report_its_start_counts_from_its_assignment():
    policy, batch = start([class_told(0)], [agent_told(0)])
    policy.apply(batch, 0)
    for task in range(10):
        began, ended = FakeBatch(), FakeBatch()
        began.add("taken", task)
        policy.apply(began, task * SECOND)
        ended.add("freed", task, run_us=1, success=1)
        policy.apply(ended, task * SECOND + 20_000)
    assert policy.view.predictor.forecast(0, 0)[0] == pytest.approx(20)
    assert policy.view.shares.median[0] == pytest.approx(20_000)
    assert policy.view.shares.mean[MEAN_RUN_US] == pytest.approx(20_000)

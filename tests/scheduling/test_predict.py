"""What is predicted of durations against what they turn out to be."""

import heapq
import math
import sys
from pathlib import Path

import numpy as np
import pytest

sys.path.insert(0, str(Path(__file__).parent))

from model import FakeBatch, agent_told, class_told
from test_policy import start

from taskquorum_server.scheduling.policy import Policy

SECOND = 1_000_000


def one_by_one(policy: Policy, seconds: np.ndarray, sizes: np.ndarray | None = None) -> None:
    """Tasks of class 0 that run one after the other."""
    now = 0
    for task, lasts in enumerate((seconds * SECOND).astype(int).tolist()):
        began, ended = FakeBatch(), FakeBatch()
        began.add("taken", task, size=0 if sizes is None else int(sizes[task]))
        policy.apply(began, now)
        now += lasts
        ended.add("freed", task, run_us=lasts, success=1)
        policy.apply(ended, now)


@pytest.mark.parametrize("spread", [0.2, 1.0])
def test_the_bound_covers_nine_of_ten(spread: float) -> None:
    """Lognormal durations of one class: what was predicted at the start covers 88 to 92 % of 4,000."""
    policy, batch = start([class_told(0)], [agent_told(0)])
    policy.apply(batch, 0)
    one_by_one(policy, np.random.default_rng(1).lognormal(5, spread, 4000))
    seen = policy.view.predictor
    assert seen.judged >= 3_999
    assert 0.88 <= seen.covered / seen.judged <= 0.92
    assert seen.error / seen.judged <= spread, "the p50 is nearer than the spread"


def test_sizes_explain_what_they_can_and_chance_does_not() -> None:
    """Durations that grow with the root of the size, and ones that have nothing to do with it: a task 100 times larger than the
    mean is predicted to take 10 times as long, and about as long."""
    rng = np.random.default_rng(2)
    sizes = np.round(np.exp(rng.normal(10, 1, 300)))
    for power in (0.5, 0.0):
        policy, batch = start([class_told(0)], [agent_told(0)])
        policy.apply(batch, 0)
        one_by_one(policy, 30 * (sizes / math.exp(10)) ** power * rng.lognormal(0, 0.05, 300), sizes)
        forecast = policy.view.predictor.forecast
        larger = forecast(0, 0, round(math.exp(10) * 100))[0] / forecast(0, 0, round(math.exp(10)))[0]
        assert larger == pytest.approx(100**power, rel=0.25)


def test_of_a_burst_the_short_ones_end_first_and_do_not_deceive() -> None:
    """100 equal tasks start together, lognormal around 100 s: when the 10 shortest have ended, the p50 is predicted to
    lie above all of them, because 90 still run."""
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
    """What a class is predicted to take after each end, in seconds: tasks that start at `starts` or when one of `at_once` slots
    is free, and run for `lasts` (µs)."""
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
def test_under_a_steady_load_of_unequal_tasks_the_p50_is_their_median(spread: float, at_once: int) -> None:
    """Tasks arrive at random, lognormal around 0.3 s, and on average `at_once` of them run: those are mostly long ones, at
    every moment, and say nothing of the median."""
    rng = np.random.default_rng(4)
    count = 20 * at_once + 500
    lasts = rng.lognormal(math.log(0.3), spread, count)
    starts = np.cumsum(rng.exponential(0.3 * math.exp(spread**2 / 2) / at_once, count))
    found = p50s((starts * SECOND).astype(int).tolist(), (lasts * SECOND + 1).astype(int).tolist(), 10 * at_once)
    off = np.abs(np.log(found[count // 4 : count * 3 // 4] / 0.3))
    assert np.median(off) < math.log(2.0)
    assert np.quantile(off, 0.95) < math.log(5.0)


@pytest.mark.parametrize("tasks", [100, 1000])
def test_of_a_burst_the_median_is_known_when_half_of_it_has_ended(tasks: int) -> None:
    """Equal tasks, all there at once, on 100 slots: that those ended which are short does not lead astray, nor that those run
    which are long."""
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

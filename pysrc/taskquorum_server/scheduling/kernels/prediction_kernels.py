"""Keeps duration statistics for each class and computes predictions from them. `prediction.py` describes the model."""

from __future__ import annotations

import math

import numpy as np

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.columns import F64, I64, Times
from taskquorum_server.scheduling.kernels.jit import kernel

# Column indexes of a "tracker", which is a row of duration statistics for one task class or task type.
WEIGHT = 0
"""Effective number of samples, in which older samples count less."""
SAMPLES = 1
SIZE = 2
"""SIZE is the mean of ln(input size), and MEAN is the mean of ln(duration in µs). SIZE_SIZE, SIZE_TIME and TIME_TIME are the sums
of squares and products of the deviations from these means.
"""
MEAN = 3
SIZE_SIZE = 4
SIZE_TIME = 5
TIME_TIME = 6
FACTOR = 7
"""Number of standard deviations from the median to the p90 bound. LATE is the equivalent for the p95 bound."""
LATE = 8
LONGEST = 9
"""Logarithm of the longest observed duration."""
USUAL = 10
"""Running mean of the number of concurrent attempts of the class. It starts at 0."""
TRANSFER = 11
"""Mean time in µs that an attempt occupies its slot without running (see `learn`)."""
CELLS = 12

# Indexes into `Predictor.seen`.
JUDGED = 0
COVERED = 1
ERROR = 2
"""Sum of |ln(actual / predicted p50)|."""
ASKED = 3
"""Number of times that a class's prediction was requested. MADE counts how often it had to be recomputed."""
MADE = 4
SEEN = 5

_NINE_OF_TEN = 1.2816
"""90th percentile of the standard normal distribution."""
_FAR_BELOW = -3.0
_FAR_ABOVE = 5.0
_HALVINGS = 16


def trackers(rows: int) -> F64:
    """Returns `rows` rows of duration statistics that have no samples yet."""
    made = np.zeros((rows, CELLS))
    made[:, FACTOR] = k.QUANTILE_START
    made[:, LATE] = k.LATE_START
    return made


@kernel
def _take_in(row: F64, log: float, size: float, transfer: float, memory: float) -> None:
    """Adds one log duration to the running means and sums of squares in `row`. `size` is ln(input size), or 0 if unknown. The
    weight of the earlier samples is multiplied by `memory`.
    """
    if row[SAMPLES] == 0:
        row[LONGEST] = log
    if row[SIZE] == 0.0:
        row[SIZE] = size
    weight = row[WEIGHT] * memory
    more = weight + 1.0
    off_size = size - row[SIZE] if size > 0.0 else 0.0
    off = log - row[MEAN]
    share = weight / more
    row[SIZE] += off_size / more
    row[MEAN] += off / more
    row[SIZE_SIZE] = memory * row[SIZE_SIZE] + share * off_size * off_size
    row[SIZE_TIME] = memory * row[SIZE_TIME] + share * off_size * off
    row[TIME_TIME] = memory * row[TIME_TIME] + share * off * off
    row[WEIGHT] = more
    row[SAMPLES] += 1
    row[TRANSFER] += (transfer - row[TRANSFER]) / min(row[SAMPLES], k.TRANSFER_SAMPLES)
    row[LONGEST] = max(row[LONGEST], log)


@kernel
def _hazard(z: float) -> float:
    """Returns the hazard function (density divided by survival) of the standard normal distribution."""
    if z > 6.0:
        return z + 1.0 / z
    return math.exp(-0.5 * z * z) / math.sqrt(2.0 * math.pi) / (0.5 * math.erfc(z / math.sqrt(2.0)))


@kernel
def fit_duration(row: F64, running: float, elapsed_us: float, prior: float) -> tuple[float, float, float]:
    """Fits a log-normal distribution to the duration statistics in `row`. Returns its parameters μ and σ, and the exponent with
    which the duration grows with the input size.

    The class has `running` unfinished tasks, which have run for `elapsed_us` on average. `prior` is the value of μ without data.
    """
    weight = row[WEIGHT]
    slope = min(k.SLOPE_MAX, max(0.0, (row[SIZE_TIME] + k.SLOPE_RIDGE * k.SLOPE_START) / (row[SIZE_SIZE] + k.SLOPE_RIDGE)))
    left = max(0.0, row[TIME_TIME] - 2.0 * slope * row[SIZE_TIME] + slope * slope * row[SIZE_SIZE])
    center = row[MEAN] if weight > 0.0 else prior
    spread = k.SPREAD_START
    # More running attempts than usual suggest that tasks have become slower, so the excess is included in the estimate. The usual
    # number is left out, because the finished samples already include attempts that ran long.
    longer = max(0.0, running - row[USUAL]) if elapsed_us >= 1.0 else 0.0
    log = math.log(max(elapsed_us, 1.0))
    for _ in range(k.FIT_ROUNDS if longer > 0.0 else 1):
        expected = 0.0
        variance = 0.0
        if longer > 0.0:
            z = (log - center) / spread
            hazard = _hazard(z)
            expected = center + spread * hazard
            variance = spread * spread * max(0.0, 1.0 + z * hazard - hazard * hazard)
        center = (weight * row[MEAN] + longer * expected + k.PRIOR_WEIGHT * prior) / (weight + longer + k.PRIOR_WEIGHT)
        squares = left + weight * (row[MEAN] - center) ** 2 + longer * (variance + (expected - center) ** 2)
        squares += k.SPREAD_WEIGHT * k.SPREAD_START**2
        spread = max(k.SPREAD_MIN, math.sqrt(squares / (weight + longer + k.SPREAD_WEIGHT)))
    return center, spread, slope


@kernel
def _beyond(z: float) -> float:
    """Returns the p90 of a standard normal distribution truncated below at `z`, divided by the p90 without truncation."""
    if z < _FAR_BELOW:
        return 1.0
    share = (1.0 - k.QUANTILE) * math.erfc(min(z, _FAR_ABOVE) / math.sqrt(2.0))
    low, high = _NINE_OF_TEN, _FAR_ABOVE + 1.0
    for _ in range(_HALVINGS):
        middle = 0.5 * (low + high)
        if math.erfc(middle / math.sqrt(2.0)) > share:
            low = middle
        else:
            high = middle
    return low / _NINE_OF_TEN


@kernel
def bound_width(row: F64, center: float, spread: float) -> float:
    """Returns the p90 duration bound as a multiple of the median."""
    return math.exp(max(0.0, row[FACTOR] * _beyond((math.log(k.JUDGED_US) - center) / spread) * spread))


@kernel
def _prior(tracker: F64, whole: F64) -> float:
    """Returns the mean log duration μ to assume for a class without samples."""
    if tracker[SAMPLES] > 0:
        return float(tracker[MEAN])
    return float(whole[MEAN]) if whole[SAMPLES] > 0 else math.log(k.DURATION_US)


@kernel
def settle(
    classes: F64, types: F64, whole: F64, seen: F64, kind: I64, count: int, median: F64, late: F64, s: Times, now_us: int
) -> None:  # fmt: skip
    """Recomputes the predictions of the first `count` classes that have new samples or no samples at all."""
    seen[ASKED] += count
    for klass in range(count):
        row = classes[klass]
        if row[SAMPLES] > 0 and not s.moved[klass]:
            continue
        seen[MADE] += 1
        s.moved[klass] = 0
        running = float(s.running[klass])
        elapsed = now_us - s.started[klass] / running if running > 0.0 else 0.0
        center, spread, slope = fit_duration(row, running, elapsed, _prior(types[kind[klass]], whole))
        median[klass] = max(1.0, math.exp(center))
        s.width[klass] = bound_width(row, center, spread)
        s.straggle[klass] = math.exp(max(0.0, row[LATE] * spread))
        s.slope[klass] = slope
        if row[SAMPLES] > 0:
            s.size[klass] = row[SIZE]
        longest = max(row[LONGEST], math.log(max(elapsed, 1.0))) if row[SAMPLES] > 0 else center + k.BEYOND_START
        s.most[klass] = math.exp(longest + k.BEYOND + k.BEYOND_START / math.sqrt(max(row[SAMPLES], 1.0)))
        late[klass] = min(median[klass] * s.width[klass], max(median[klass], s.most[klass]))


@kernel
def learn(
    classes: F64, types: F64, whole: F64, seen: F64, kind: I64, s: Times, klass: I64, run_us: I64, size: F64, expected: I64,
    bound: I64, held: I64, are_whole: bool,
) -> None:  # fmt: skip
    """Adds durations to the statistics of their class. If they are those of whole tasks, they also count for their task type and
    for all tasks.

    `expected` and `bound` are the median and p90 that were predicted when each attempt started (µs, 0 if unknown). `held` is how
    long the attempt occupied its slot (µs). The difference between `held` and the run time is the transfer time, which is spent
    sending the task and its inputs to the agent and the result back.
    """
    for i in range(klass.size):
        row = classes[klass[i]]
        log = math.log(run_us[i])
        if bound[i] > 0 and run_us[i] >= k.JUDGED_US:
            seen[JUDGED] += 1
            seen[COVERED] += run_us[i] <= bound[i]
            seen[ERROR] += abs(log - math.log(expected[i]))
            if row[SAMPLES] > 0:
                step = k.QUANTILE if run_us[i] > bound[i] else k.QUANTILE - 1.0
                row[FACTOR] = min(k.QUANTILE_MAX, max(k.QUANTILE_MIN, row[FACTOR] + k.QUANTILE_STEP * step))
                step = k.LATE if run_us[i] > expected[i] * s.straggle[klass[i]] else k.LATE - 1.0
                row[LATE] = min(k.QUANTILE_MAX + 1.0, max(row[FACTOR], row[LATE] + k.QUANTILE_STEP * step))
        running = float(s.running[klass[i]])
        memory = 1.0 - 1.0 / (k.MEMORY_SAMPLES + k.MEMORY_TURNS * max(running, row[USUAL]))
        row[USUAL] += (running - row[USUAL]) / (k.MEMORY_SAMPLES + k.USUAL_TURNS * max(running, row[USUAL]))
        transfer = float(min(k.TRANSFER_US_MAX, max(0, held[i] - run_us[i])))
        _take_in(row, log, size[i], transfer, memory)
        if are_whole:
            _take_in(types[kind[klass[i]]], log, size[i], transfer, memory)
            _take_in(whole, log, size[i], transfer, memory)
        s.moved[klass[i]] = 1

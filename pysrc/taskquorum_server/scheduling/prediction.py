"""Predicts how long tasks will run, based on successful tasks and running attempts.

Durations within a class are modelled as log-normal: ln t = μ + β (ln size − mean ln size) + σ · noise. Each class keeps
exponentially decayed moments of ln t and ln size.

In a burst, the short tasks finish first and would bias the estimate. Running attempts beyond the usual number are therefore
included as censored samples (a Tobit model, fitted by a few rounds of expectation-maximisation). The others are not, because
under a steady load the finished attempts are a fair sample, while the running ones are mostly long. The memory of the estimate
grows with the number of concurrent attempts, since the long tasks of a burst finish last.

The upper bound, p50 · e^(q·σ), should cover 90% of attempts. The factor q rises after each attempt that exceeds the bound
predicted at its start, and falls otherwise (adaptive conformal inference; Gibbs and Candès, NeurIPS 2021). Attempts shorter than
JUDGED_US are ignored for this, so the bound covers 90% of the attempts that are longer.

A class without finished attempts uses the statistics of its task type, or else of all tasks. Floating-point values never reach
the log.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.array_growth import grown, rows_for
from taskquorum_server.scheduling.columns import F64, I64, Times
from taskquorum_server.scheduling.kernels.prediction_kernels import (
    ASKED,
    CELLS,
    COVERED,
    ERROR,
    JUDGED,
    MADE,
    MEAN,
    SAMPLES,
    SEEN,
    SIZE,
    TRANSFER,
    bound_width,
    fit_duration,
    learn,
    settle,
    trackers,
)


class Runs(NamedTuple):
    """Measured durations, with one array per field as `prediction_kernels.learn` describes them."""

    klass: I64
    run_us: I64
    size: F64
    expected: I64
    bound: I64
    held: I64

    def select(self, which: NDArray[np.bool_] | I64) -> Runs:
        return Runs._make(field[which] for field in self)


class Predictor:
    """Keeps duration statistics per class, per task type and overall. Only the policy thread uses it."""

    def __init__(self) -> None:
        self._classes = trackers(16)
        self._types = trackers(16)
        self._overall = trackers(1)[0]
        self._seen = np.zeros(SEEN)

    def learn(self, kind: I64, times: Times, runs: Runs, are_whole: bool = True) -> None:
        """Adds durations (see `prediction_kernels.learn`). `kind` holds the task type index of each class."""
        self._ensure_trackers(kind)
        learn(self._classes, self._types, self._overall, self._seen, kind, times, *runs, are_whole)

    def settle(self, kind: I64, count: int, median: F64, late: F64, times: Times, now_us: int) -> None:
        """Writes the predictions of `count` classes to `median` (p50 in µs), `late` (p90 in µs) and `times`."""
        self._ensure_trackers(kind)
        settle(self._classes, self._types, self._overall, self._seen, kind, count, median, late, times, now_us)

    def _ensure_trackers(self, kind: I64) -> None:
        """Grows the arrays of duration statistics so that they have a row for every requirement class and task type."""
        for name, rows in (("_classes", kind.size), ("_types", rows_for(kind))):
            known = getattr(self, name)
            if rows > len(known):
                grown_trackers = grown(known, (rows, CELLS), 0)
                grown_trackers[len(known) :] = trackers(len(grown_trackers) - len(known))
                setattr(self, name, grown_trackers)

    def transfers(self, kind: I64) -> F64:
        """Returns the mean time, in µs, to send a task to an agent and get its result back, for each requirement class.

        A class without samples uses the mean of its task type, or else the overall mean.
        """
        self._ensure_trackers(kind)
        types = np.where(self._types[:, SAMPLES] > 0, self._types[:, TRANSFER], self._overall[TRANSFER])
        known = self._classes[: kind.size]
        found: F64 = np.where(known[:, SAMPLES] > 0, known[:, TRANSFER], types[kind])
        return found

    def without_samples(self, klass: I64) -> NDArray[np.bool_]:
        """Returns which of the given classes have no finished attempts."""
        known = klass < len(self._classes)
        return ~known | (self._classes[np.where(known, klass, 0), SAMPLES] == 0)

    def known(self, count: int) -> NDArray[np.bool_]:
        """Returns which of the first `count` classes have enough finished attempts for a prediction of their own."""
        found = np.zeros(count, np.bool_)
        known_count = min(count, len(self._classes))
        found[:known_count] = self._classes[:known_count, SAMPLES] >= k.SAMPLES_MIN
        return found

    def forecast(self, klass: int | None, kind: int | None, size: int = 0) -> tuple[float | None, float | None, int, str | None]:
        """Returns (p50 in ms, p90 in ms, number of samples, level) for a task on any agent.

        The level is "class", "type" or "all", depending on which samples were used. Pass None for an unknown class or type, and 0
        for an unknown size.
        """
        levels = [("all", self._overall)]
        if kind is not None and kind < len(self._types):
            levels.insert(0, ("type", self._types[kind]))
        if klass is not None and klass < len(self._classes):
            levels.insert(0, ("class", self._classes[klass]))
        for level, row in levels:
            if row[SAMPLES] > 0:
                center, spread, slope = fit_duration(row, 0.0, 0.0, float(row[MEAN]))
                if size > 0 and row[SIZE] > 0:
                    center += slope * (math.log(size) - row[SIZE])
                p50 = math.exp(center) / 1000.0
                return p50, p50 * bound_width(row, center, spread), int(row[SAMPLES]), level
        return None, None, 0, None

    @property
    def cache_counts(self) -> tuple[int, int]:
        """The numbers of lookups and misses in the cache of class predictions."""
        return int(self._seen[ASKED]), int(self._seen[MADE])

    @property
    def judged(self) -> int:
        """Number of attempts whose duration was compared with the prediction made at their start."""
        return int(self._seen[JUDGED])

    @property
    def covered(self) -> int:
        """Number of attempts, out of those counted in `judged`, that finished within their predicted p90 duration."""
        return int(self._seen[COVERED])

    @property
    def error(self) -> float:
        """Total prediction error: the sum of |ln(actual duration / predicted median)| over the attempts counted in `judged`."""
        return float(self._seen[ERROR])

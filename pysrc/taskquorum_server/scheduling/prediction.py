"""How long a task will run, learned from what finished and from what still runs.

A duration is taken as lognormal around its class: ln t = μ + β (ln size − mean ln size) + σ·noise. Per class the moments of ln t
and ln size are kept with a fading memory.

Of a burst the short ones end first. So of the tasks that run, as many as are more than usual count as longer than what they have
run (a Tobit model fitted by a few rounds of EM). No more than that: under a steady load what ends is a fair sample, while those
that run at a moment are mostly the long ones. And the long ones of a burst end last, so the memory grows with the number that run
at once.

`bound` = p50 · e^(q·σ) is to cover 90 %: q moves up with each miss and down with each hit (adaptive conformal inference; Gibbs
and Candès, NeurIPS 2021), judged by what was predicted at the start. Attempts shorter than JUDGED_US are not judged, so of a
class of short ones it covers 90 % of those that are longer. A class without an end is predicted by its task type, and that by
everything. Floats stay here and never reach the log.
"""

from __future__ import annotations

import math

import numpy as np
from numpy.typing import NDArray

from taskquorum_server.scheduling import constants as k
from taskquorum_server.scheduling.array_growth import grown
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


class Predictor:
    """Durations by class, task type and in all. One owner: the policy thread."""

    def __init__(self) -> None:
        self._classes = trackers(16)
        self._types = trackers(16)
        self._overall = trackers(1)[0]
        self._seen = np.zeros(SEEN)

    def learn(self, kind: I64, times: Times, klass: I64, run_us: I64, size: F64, expected: I64, bound: I64, held: I64) -> None:
        """Learns attempts that ended, one a row; see `learn`. `kind` is the task type of each class."""
        self._ensure_trackers(kind)
        learn(self._classes, self._types, self._overall, self._seen, kind, times, klass, run_us, size, expected, bound, held)

    def settle(self, kind: I64, count: int, median: F64, late: F64, times: Times, now_us: int) -> None:
        """Writes the predictions of `count` classes into `median` and `late` (p50 and p90, µs) and `times`."""
        self._ensure_trackers(kind)
        settle(self._classes, self._types, self._overall, self._seen, kind, count, median, late, times, now_us)

    def _ensure_trackers(self, kind: I64) -> None:
        """Trackers for every class and type there is."""
        for name, rows in (("_classes", kind.size), ("_types", int(kind.max(initial=0)) + 1)):
            known = getattr(self, name)
            if rows > len(known):
                grown_trackers = grown(known, (rows, CELLS), 0)
                grown_trackers[len(known) :] = trackers(len(grown_trackers) - len(known))
                setattr(self, name, grown_trackers)

    def transfers(self, kind: I64) -> F64:
        """What the transfer of a task takes, per class, in µs: as the class has shown, else its type, else all."""
        self._ensure_trackers(kind)
        types = np.where(self._types[:, SAMPLES] > 0, self._types[:, TRANSFER], self._overall[TRANSFER])
        known = self._classes[: kind.size]
        found: F64 = np.where(known[:, SAMPLES] > 0, known[:, TRANSFER], types[kind])
        return found

    def without_samples(self, klass: I64) -> NDArray[np.bool_]:
        """Which of these classes have seen no end."""
        known = klass < len(self._classes)
        return ~known | (self._classes[np.where(known, klass, 0), SAMPLES] == 0)

    def known(self, count: int) -> NDArray[np.bool_]:
        """Of which of the classes 0..`count` enough attempts have ended to predict them by their own."""
        found = np.zeros(count, np.bool_)
        known_count = min(count, len(self._classes))
        found[:known_count] = self._classes[:known_count, SAMPLES] >= k.SAMPLES_MIN
        return found

    def forecast(self, klass: int | None, kind: int | None, size: int = 0) -> tuple[float | None, float | None, int, str | None]:
        """(p50 ms, p90 ms, samples, level) of a task on any agent; the level says what those samples have in common. None is
        an unknown class or type, `size` 0 an unknown size."""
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
        """(lookups, misses) of the cache of class predictions."""
        return int(self._seen[ASKED]), int(self._seen[MADE])

    @property
    def judged(self) -> int:
        """Attempts whose end was compared with what was predicted at their start."""
        return int(self._seen[JUDGED])

    @property
    def covered(self) -> int:
        """How many of them ended within their bound of 90 %."""
        return int(self._seen[COVERED])

    @property
    def error(self) -> float:
        """Sum of |ln(actual / predicted p50)| over them."""
        return float(self._seen[ERROR])

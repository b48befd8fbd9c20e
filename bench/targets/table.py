"""The nine targets, and the result of measuring one."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, Literal

from loadtest.summary import SUBMIT_P99_MS_MAX, TASKS_PER_MINUTE_MIN

Verdict = Literal["met", "MISSED", "not measured"]


@dataclass(frozen=True)
class Target:
    """A value must be better than `limit`. With `is_inclusive`, it may also equal it."""

    title: str
    figure: str
    """What the value is, with its unit."""
    limit: float
    more_is_better: bool = False
    is_inclusive: bool = False

    def accepts(self, value: float) -> bool:
        is_better = value > self.limit if self.more_is_better else value < self.limit
        return is_better or (self.is_inclusive and value == self.limit)


THROUGHPUT: Final = Target(
    "10,000 tasks a minute", "tasks completed in a minute", TASKS_PER_MINUTE_MIN, more_is_better=True, is_inclusive=True
)
CONSENSUS: Final = Target("Consensus under 100 ms", "p99 of a submit, ms", SUBMIT_P99_MS_MAX)
ASSIGNMENT: Final = Target("Assignment under 200 ms", "mean from ready to assigned, ms", 200)
PROPAGATION: Final = Target("Propagation under 50 ms", "p99 from commit to apply on the slowest node, ms", 50)
RECOVERY: Final = Target("Recovery under 30 s", "slowest recovery, s", 30)
AVAILABILITY: Final = Target("Availability above 99.9 %", "submits accepted within 5 s, %", 99.9, more_is_better=True)
DURABILITY: Final = Target("No data lost", "acknowledged tasks that were lost", 0, is_inclusive=True)
UTILISATION: Final = Target("Utilisation above 80 %", "busy slots, %", 80, more_is_better=True)
SCALE: Final = Target("100 nodes", "nodes that agree on every task", 101, more_is_better=True, is_inclusive=True)


@dataclass(frozen=True)
class Chart:
    """A bar chart with one bar for each label."""

    title: str
    bars: dict[str, float]


@dataclass(frozen=True)
class Result:
    """`value` is None if the target was not measured. `text` then says why."""

    target: Target
    value: float | None
    text: str
    has_failed: bool = False
    """True if something went wrong that misses the target whatever the value is."""
    is_partial: bool = False
    """True if the machine could run only a part of the measurement, which can therefore miss the target but not meet it."""
    charts: list[Chart] = field(default_factory=list)

    @property
    def verdict(self) -> Verdict:
        if self.has_failed or (self.value is not None and not self.target.accepts(self.value)):
            return "MISSED"
        return "not measured" if self.value is None or self.is_partial else "met"

"""Compares the rate and the latency of a run with their targets."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

TASKS_PER_MINUTE_MIN: Final = 10_000
SUBMIT_P99_MS_MAX: Final = 100


@dataclass(frozen=True)
class Summary:
    """The figures of the tasks that were submitted singly. `submit_p99_ms` is None if no submit was accepted."""

    tasks_per_minute: float
    submit_p99_ms: float | None
    failed_requests: int

    @property
    def meets_rate(self) -> bool:
        return self.tasks_per_minute >= TASKS_PER_MINUTE_MIN

    @property
    def meets_latency(self) -> bool:
        return self.submit_p99_ms is not None and self.submit_p99_ms < SUBMIT_P99_MS_MAX

    @property
    def is_met(self) -> bool:
        return self.meets_rate and self.meets_latency and not self.failed_requests

    def lines(self) -> list[str]:
        latency = "none was accepted" if self.submit_p99_ms is None else f"{self.submit_p99_ms:g} ms"
        rate = f"{self.tasks_per_minute:,.0f} a minute"
        rows = [
            (self.meets_rate, f"Tasks submitted singly and completed: {rate} (target: {TASKS_PER_MINUTE_MIN:,})"),
            (self.meets_latency, f"A submit's p99: {latency} (target: under {SUBMIT_P99_MS_MAX} ms)"),
            (not self.failed_requests, f"Failed requests: {self.failed_requests:,} (target: 0)"),
        ]
        return [f"{'met' if is_met else 'MISSED':8}{text}" for is_met, text in rows]

"""The benchmark's arithmetic: from counters to the figures of a run, and from rounds to medians, ranges and ratios."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from bench.sdk.client import Figures

Round = Mapping[str, Figures]
"""The figures of each system in one round. A system whose run failed is absent."""

DELETED_PER_TASK_MIN: Final = 0.9
"""A system that deletes fewer tasks than this for each one that it runs has put off work until after the run."""
LABELS: Final = {
    "tasks_per_s": "tasks per second",
    "server_cpu_us": "server CPU per task, µs",
    "worker_cpu_us": "worker CPU per task, µs",
    "client_cpu_us": "client CPU per task, µs",
    "round_trip_ms": "one task at a time, p50, ms",
    "server_rss_mb": "server memory, RSS, MB",
    "server_pss_mb": "server memory, PSS, MB",
    "tasks": "tasks run",
    "deleted": "tasks deleted",
    "stored": "tasks stored at the end",
    "flushes": "flushes of all nodes",
    "submit_ms": "one durable submit, p50, ms",
    "chain_step_ms": "one task of a chain, ms",
    "fan_out_ms": "fan-out and collection, ms",
}


class Spread(NamedTuple):
    median: float
    lowest: float
    highest: float

    @classmethod
    def of(cls, values: Sequence[float]) -> Spread:
        return cls(statistics.median(values), min(values), max(values))

    def __str__(self) -> str:
        return number(self.median) + ("" if self.lowest == self.highest else f" ({number(self.lowest)}–{number(self.highest)})")


class Ratio(NamedTuple):
    """One figure divided by another from the same round. Each side is a system and the name of a figure."""

    over: tuple[str, str]
    under: tuple[str, str]
    sense: str = ""
    limit: float = 0.0

    def values(self, rounds: Sequence[Round]) -> list[float]:
        """Returns the ratio in each round that has both figures."""
        pairs = [[each.get(system, {}).get(name) for system, name in (self.over, self.under)] for each in rounds]
        return [over / under for over, under in pairs if over is not None and under]

    def verdict(self, value: float) -> str:
        met = value >= self.limit if self.sense == "≥" else value <= self.limit
        return f"{self.sense} {self.limit:g} {'met' if met else 'MISSED'}" if self.sense else ""


RATIOS: Final = (
    Ratio(("taskquorum", "tasks_per_s"), ("nats", "tasks_per_s"), "≥", 1.2),
    Ratio(("taskquorum", "server_cpu_us"), ("nats", "server_cpu_us"), "≤", 1.0),
    Ratio(("taskquorum", "round_trip_ms"), ("nats", "round_trip_ms"), "≤", 1.0),
    Ratio(("tenfold", "tasks_per_s"), ("taskquorum", "tasks_per_s"), "≥", 0.8),
    Ratio(("taskquorum", "tasks_per_s"), ("pgqueuer", "tasks_per_s")),
    Ratio(("taskquorum", "tasks_per_s"), ("celery", "tasks_per_s")),
    Ratio(("taskquorum", "round_trip_ms"), ("taskquorum", "submit_ms"), "≤", 2.2),
    Ratio(("taskquorum", "chain_step_ms"), ("taskquorum", "submit_ms"), "≤", 1.8),
    Ratio(("taskquorum", "fan_out_ms"), ("taskquorum", "submit_ms"), "≤", 40.0),
)


def sustained(tasks: float, seconds: float, before: Figures, after: Figures) -> Figures:
    """Returns the figures of a run of `tasks` from the counters and CPU times at its start and its end."""
    figures = {"tasks_per_s": tasks / seconds}
    for group in ("server", "worker", "client"):
        figures[f"{group}_cpu_us"] = (after[f"{group}_cpu_s"] - before[f"{group}_cpu_s"]) / tasks * 1e6
    figures |= {"tasks": tasks, "deleted": before["stored"] + tasks - after["stored"], "stored": after["stored"]}
    if "flushes" in after:
        figures["flushes"] = after["flushes"] - before["flushes"]
    return figures


def doubts(figures: Figures) -> list[str]:
    """Returns the reasons why a run's rate may be higher than the system can sustain."""
    found = []
    if "tasks" in figures and figures["deleted"] < DELETED_PER_TASK_MIN * figures["tasks"]:
        found.append(f"it deleted only {figures['deleted'] / figures['tasks']:.0%} as many tasks as it ran")
    if figures.get("flushes") == 0:
        found.append("no node flushed its state")
    return found


def in_turn(systems: Sequence[str], round_index: int) -> list[str]:
    """Returns the order of a round. Every second round is reversed, so that a drift in the machine's speed favours no system."""
    return list(reversed(systems) if round_index % 2 else systems)


def number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def listed(figures: Figures) -> str:
    return ", ".join(f"{name} {number(value)}" for name, value in figures.items())


def report(rounds: Sequence[Round], labels: Mapping[str, str] = LABELS, ratios: Sequence[Ratio] = RATIOS) -> list[str]:
    """Returns the lines of the summary: each system's medians and ranges, and then the medians of the ratios of each round."""
    lines = []
    for system in dict.fromkeys(system for each in rounds for system in each):
        runs = [each[system] for each in rounds if system in each]
        lines.append(f"{system}: median (range) of {len(runs)} round{'s' if len(runs) > 1 else ''}")
        lines += [f"  {label:32}{Spread.of([run[name] for run in runs])}" for name, label in labels.items() if name in runs[0]]
        lines += [
            f"  NOT SUSTAINED in round {at}: {doubt}"
            for at, each in enumerate(rounds, 1)
            for doubt in doubts(each.get(system, {}))
        ]
    measured = [(ratio, Spread.of(values)) for ratio in ratios if (values := ratio.values(rounds))]
    if measured:
        lines.append("ratios within each round: median (range)")
    for ratio, spread in measured:
        name = f"{' '.join(ratio.over)} / {' '.join(ratio.under)}"
        lines.append(f"  {name:53} {spread!s:24}{ratio.verdict(spread.median)}".rstrip())
    return lines

"""Formats stored figures as Markdown."""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Sequence

from bench.figures import results
from bench.sdk.summary import Ratio, Spread, number

MISSED = "**missed**"


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (header, *rows)]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])


def origin(*names: str) -> str:
    """Returns a sentence that says where the figures of these benchmarks come from."""
    groups: dict[str, list[str]] = {}
    for name in names:
        stored = results.load(name)
        machine = stored["machine"]
        groups.setdefault(f"commit `{stored['commit']}`, on {machine['cores']} cores ({machine['cpu']})", []).append(name)
    return " ".join(f'*Measured by `make bench-all ONLY="{" ".join(group)}"` at {where}.*' for where, group in groups.items())


class Rounds:
    """The figures of a benchmark that runs several systems in turn."""

    def __init__(self, name: str) -> None:
        self._rounds = results.load(name)["figures"]["rounds"]

    def median(self, system: str, figure: str) -> float:
        return float(statistics.median(each[system][figure] for each in self._rounds))

    def cell(self, system: str, figure: str) -> str:
        """Returns the median, or an empty cell if the system has no such figure."""
        return number(self.median(system, figure)) if figure in self._rounds[0][system] else ""

    def ratio(self, system: str, peer: str, figure: str) -> float:
        return statistics.median(Ratio((system, figure), (peer, figure)).values(self._rounds))

    def _ratio_row(self, title: str, ratio: Ratio) -> list[str]:
        spread = Spread.of(ratio.values(self._rounds))
        is_missed = ratio.verdict(spread.median).endswith("MISSED")
        target = f"{ratio.sense} {ratio.limit:g}" if ratio.sense else ""
        return [title, str(spread), f"{target}, {MISSED}" if is_missed else target]

    def ratios(self, titles: Iterable[tuple[str, tuple[str, str], tuple[str, str]]], known: Sequence[Ratio]) -> str:
        """Returns a table of ratios. Each has its target from `known`, if it is there."""
        targets = {(ratio.over, ratio.under): ratio for ratio in known}
        rows = [self._ratio_row(title, targets.get((over, under), Ratio(over, under))) for title, over, under in titles]
        return table(["Ratio", "Median and range", "Target"], rows)

"""Writes the table of docs/testing.md: one row a suite, with what its newest tested build showed."""

from dataclasses import dataclass
from typing import Any

from trust import results, suites

PAGE = results.ROOT / "docs" / "testing.md"
BEGIN = "<!-- results: written by `python -m trust report` -->"
END = "<!-- end of results -->"
SIMULATED = "simulated clusters under random faults"


@dataclass(frozen=True)
class Row:
    """What a row sums up: the campaigns of a suite, or of one shape of it. `full` is how many runs `make trust` does."""

    suite: str
    title: str
    full: int
    shape: str | None = None


# Counts that the table shows, in this order; `trust/results.json` has all.
LABELS = {
    "events": "events",
    "operations": "operations",
    "transactions": "transactions",
    "acknowledged": "acknowledged writes",
    "lost": "lost",
    "doubled": "done twice",
    "faults": "faults",
    "kills": "kills",
    "killed": "kills",
    "stops": "pauses",
    "pauses": "pauses",
    "cuts": "partitions",
    "replacements": "replaced nodes",
    "replaced": "replaced nodes",
    "added": "added nodes",
    "removed": "removed nodes",
    "operations_lost": "unsynced disk operations lost",
    "flips": "damaged places",
    "tasks": "tasks",
    "calls_recorded": "recorded calls",
    "run_again": "run again",
    "calls_lost": "calls lost with their attempt",
    "fenced": "late results refused",
    "refused": "refused writes",
    "inputs": "inputs",
    "stop_s_max": "longest time to stop",
    "gap_s_max": "longest gap in acknowledgements",
    "recovery_s_max": "longest recovery",
}


def rows() -> list[Row]:
    """The simulator's counts (trust/simulate.py), then one row a suite. The mutants have a page of their own."""
    simulator = [
        Row("sim", f"{SIMULATED}: 3, 5 and 7 voters", 1_000_000, ""),
        Row("sim", f"{SIMULATED}: 5 voters and 96 observers", 2_000, "all 101"),
    ]
    return simulator + [Row(suite.name, suite.title, suite.full) for suite in map(suites.load, suites.names())]


def _shown(counts: dict[str, Any]) -> str:
    parts = []
    for name, label in LABELS.items():
        if name in counts:
            parts.append(f"{label} {counts[name]:,} s" if name.endswith("_s_max") else f"{counts[name]:,} {label}")
    return ", ".join(parts)


def _newest(campaigns: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The campaigns of the build that was tested last."""
    commit = max(campaigns, key=lambda campaign: str(campaign["to"]))["commit"]
    return [campaign for campaign in campaigns if campaign["commit"] == commit]


def table(campaigns: list[dict[str, Any]]) -> str:
    """Runs, violations and counts of each row's newest build; a row without a result says so."""
    lines = ["| suite | what happens | runs | of | violations | counted | build |", "|---|---|---|---|---|---|---|"]
    machines: list[str] = []
    for row in rows():
        found = [c for c in campaigns if c["suite"] == row.suite and row.shape in (None, c["shape"])]
        if not found:
            lines.append(f"| `{row.suite}` | {row.title} | none | {row.full:,} | | | |")
            continue
        members = _newest(found)
        total: dict[str, Any] = {}
        for campaign in members:
            results.add_counts(total, campaign["counts"])
        runs, violations = sum(c["runs"] for c in members), sum(c["violations"] for c in members)
        figures = f"{runs:,} | {row.full:,} | {violations} | {_shown(total)}"
        lines.append(f"| `{row.suite}` | {row.title} | {figures} | `{members[0]['commit']}` |")
        machines += [campaign["machine"] for campaign in members]
    return "\n".join(lines) + "\n\nMachines: " + "; ".join(dict.fromkeys(machines)) + ".\n"


def write() -> int:
    """Merges all raw lines and renews the table; the rest of the page stays as it is."""
    names = {path.stem for path in results.OUT.glob("*.jsonl")} if results.OUT.exists() else set()
    for name in sorted(names):
        results.merge(results.OUT, name)
    page = PAGE.read_text()
    before, rest = page.split(BEGIN)
    _, after = rest.split(END)
    PAGE.write_text(f"{before}{BEGIN}\n{table(results.campaigns())}{END}{after}")
    print(f"{PAGE.relative_to(results.ROOT)} is renewed")
    return 0

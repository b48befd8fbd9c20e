"""Writes the results table in docs/internals/testing.md, with one row per suite for the newest build that ran it."""

from dataclasses import dataclass
from typing import Any

from tests.fault_suites import results, suites

PAGE = results.ROOT / "docs" / "internals" / "testing.md"
BEGIN = "<!-- results: written by `python -m tests.fault_suites report` -->"
END = "<!-- end of results -->"
SIMULATED = "simulated clusters under random faults"


@dataclass(frozen=True)
class Row:
    """A table row, which sums the campaigns of a suite or of one of its shapes."""

    suite: str
    title: str
    shape: str | None = None


# Labels of the counts that the table shows, in display order. `tests/fault_suites/results.json` has all counts.
LABELS = {
    "events": "events",
    "operations": "operations",
    "transactions": "transactions",
    "acknowledged": "acknowledged writes",
    "lost": "lost",
    "doubled": "duplicated",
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
    "flips": "corruptions",
    "tasks": "tasks",
    "calls_recorded": "recorded calls",
    "run_again": "run again",
    "calls_lost": "calls lost with their attempt",
    "fenced": "late results rejected",
    "refused": "rejected writes",
    "inputs": "inputs",
    "stop_s_max": "longest time to stop",
    "gap_s_max": "longest gap in acknowledgements",
    "recovery_s_max": "longest recovery",
}


def rows() -> list[Row]:
    """Returns the simulator's rows, followed by one row per suite. Mutants are reported in a separate table."""
    simulator = [
        Row("sim", f"{SIMULATED}: 3, 5 and 7 voters", ""),
        Row("sim", f"{SIMULATED}: 5 voters and 96 observers", "all 101"),
    ]
    return simulator + [Row(suite.name, suite.title) for suite in map(suites.load, suites.names())]


def _shown(counts: dict[str, Any]) -> str:
    parts = []
    for name, label in LABELS.items():
        if name in counts:
            parts.append(f"{label} {counts[name]:,} s" if name.endswith("_s_max") else f"{counts[name]:,} {label}")
    return ", ".join(parts)


def _newest(campaigns: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Returns the campaigns of the most recently tested build."""
    commit = max(campaigns, key=lambda campaign: str(campaign["to"]))["commit"]
    return [campaign for campaign in campaigns if campaign["commit"] == commit]


def table(campaigns: list[dict[str, Any]]) -> str:
    """Returns the Markdown table with the runs, violations and counts of each row's newest build, omitting rows without runs."""
    lines = ["| Suite | Scenario | Runs | Violations | Totals |", "|---|---|---|---|---|"]
    machines: list[str] = []
    for row in rows():
        found = [c for c in campaigns if c["suite"] == row.suite and row.shape in (None, c["shape"])]
        if not found:
            continue
        members = _newest(found)
        total: dict[str, Any] = {}
        for campaign in members:
            results.add_counts(total, campaign["counts"])
        runs, violations = sum(c["runs"] for c in members), sum(c["violations"] for c in members)
        lines.append(f"| `{row.suite}` | {row.title} | {runs:,} | {violations} | {_shown(total)} |")
        machines += [campaign["machine"] for campaign in members]
    return "\n".join(lines) + "\n\nMachines: " + "; ".join(dict.fromkeys(machines)) + ".\n"


def write() -> int:
    """Merges all raw results into the campaigns and updates the table. The rest of the page is not changed."""
    names = {path.stem for path in results.OUT.glob("*.jsonl")} if results.OUT.exists() else set()
    for name in sorted(names):
        results.merge(results.OUT, name)
    page = PAGE.read_text()
    before, rest = page.split(BEGIN)
    _, after = rest.split(END, 1)
    PAGE.write_text(f"{before}{BEGIN}\n{table(results.campaigns())}{END}{after}")
    print(f"updated {PAGE.relative_to(results.ROOT)}")
    return 0

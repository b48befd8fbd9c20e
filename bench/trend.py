"""Tracks benchmark results across commits, with one JSON file per commit and an HTML page that charts each figure.

    python -m bench.trend FOLDER [--bench bench/out] [--load loadtest/out]

Reads any results of `make targets`, `make bench`, `make loadtest` and `make bench-scheduling`, and writes FOLDER/index.html. A
figure is flagged if it is more than 10 % worse than at the previous commit on the same kind of machine.
"""

import argparse
import csv
import html
import json
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from matplotlib import pyplot

from bench.harness import ROOT, commit, machine
from bench.report import STYLE, svg

WORSE_BY: Final = 0.1
"""A result that gets worse by more than this fraction counts as a regression."""
POINTS_MAX: Final = 200
"""Maximum number of commits that the page shows."""
Point = Mapping[str, Any]


def _marks(marks: Sequence[Mapping[str, Any]], name: str, value: str, prefix: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields each target's name and value. Whether more is better is inferred from its limit and from whether it was met."""
    for mark in marks:
        if mark[value] is not None:
            yield prefix + mark[name], {"value": mark[value], "more_is_better": (mark[value] > mark["limit"]) == mark["pass"]}


def figures(bench: Path, load: Path) -> dict[str, dict[str, Any]]:
    """Reads all existing result files, and returns `{value, more_is_better}` for each figure by name."""
    found: dict[str, dict[str, Any]] = {}
    if (harness := bench / "bench.json").exists():
        found.update(_marks(json.loads(harness.read_text())["marks"], "figure", "measured"))
    if (targets := bench / "targets.json").exists():
        for row in json.loads(targets.read_text())["results"]:
            if row["value"] is not None:
                found[f"Target: {row['figure']}"] = {"value": row["value"], "more_is_better": row["more_is_better"]}
    if (micro := bench / "micro.json").exists():
        for test in json.loads(micro.read_text())["benchmarks"]:
            found[f"pytest-benchmark: {test['name']}, µs"] = {"value": 1e6 * test["stats"]["median"], "more_is_better": False}
    for path in sorted((bench / "scheduling").glob("*.json")):
        report = json.loads(path.read_text())
        found.update(_marks(report["marks"], "group", "value", f"scheduling {report['set']}: "))
    if (stats := load / "load_stats.csv").exists():
        with stats.open(newline="") as file:
            total = next(row for row in csv.DictReader(file) if row["Name"] == "Aggregated")
        found["Locust: requests per second"] = {"value": float(total["Requests/s"]), "more_is_better": True}
        if total["99%"] != "N/A":  # Locust writes that if it has completed no request.
            found["Locust: p99, ms"] = {"value": float(total["99%"]), "more_is_better": False}
    return found


def keep(folder: Path, found: Mapping[str, Any]) -> None:
    """Writes the results for the current commit, replacing any earlier results for it."""
    box = machine()
    point = {
        "commit": commit(),
        "date": datetime.now(UTC).isoformat(),
        "machine": {"cpu": box["cpu"], "cores": box["cores"]},
        "figures": found,
    }
    name = re.sub(r"[^\w.-]", "_", point["commit"])
    (folder / f"{name}.json").write_text(json.dumps(point, indent=1, ensure_ascii=False) + "\n")


def points(folder: Path) -> list[Point]:
    """Returns the results of the newest `POINTS_MAX` commits, oldest first."""
    read: list[Point] = [json.loads(path.read_text()) for path in folder.glob("*.json")]
    return sorted(read, key=lambda point: point["date"])[-POINTS_MAX:]


def change(known: Sequence[Point], name: str) -> float | None:
    """Returns the fraction by which a figure got worse since the previous commit on the same kind of machine.

    A negative value is an improvement. The result is None if there is nothing to compare with.
    """
    newest = known[-1]
    here = newest["figures"].get(name)
    same = (point for point in reversed(known[:-1]) if point["machine"] == newest["machine"] and name in point["figures"])
    before = next(same, None)
    if here is None or before is None or not before["figures"][name]["value"]:
        return None
    share = here["value"] / before["figures"][name]["value"] - 1
    return float(-share if here["more_is_better"] else share)


def _curve(known: Sequence[Point], name: str) -> str:
    """Plots a figure with one line per kind of machine, because results from different machines are not comparable."""
    figure, axes = pyplot.subplots(figsize=(6, 1.8))
    kinds = {json.dumps(point["machine"], sort_keys=True): point["machine"] for point in known}
    for kind in kinds.values():
        at = [place for place, point in enumerate(known) if point["machine"] == kind and name in point["figures"]]
        values = [known[place]["figures"][name]["value"] for place in at]
        axes.plot(at, values, marker="o", markersize=3, label=f"{kind['cpu']}, {kind['cores']} cores")
    axes.set_xticks(range(len(known)), [point["commit"] for point in known], rotation=60, fontsize=6)
    axes.locator_params(axis="x", nbins=12)
    axes.set_ylim(bottom=0)
    axes.grid(True, alpha=0.3)
    axes.legend(fontsize=6)
    return svg(figure)


def page(known: Sequence[Point]) -> str:
    """Returns the history as a self-contained HTML page."""
    newest = known[-1]
    rows, curves = [], []
    for name in sorted({name for point in known for name in point["figures"]}):
        here, worse = newest["figures"].get(name), change(known, name)
        shown = "" if here is None else f"{here['value']:.4g}"
        moved = "" if worse is None else f"{abs(worse):.0%} {'worse' if worse > 0 else 'better'}" if worse else "the same"
        state = "miss" if worse is not None and worse > WORSE_BY else "ok"
        rows.append(f'<tr><td>{html.escape(name)}<td>{shown}<td class="{state}">{moved}</tr>')
        curves.append(f"<h2>{html.escape(name)}</h2>{_curve(known, name)}")
    where = f"commit {newest['commit']} · {newest['date']} · {newest['machine']['cpu']}, {newest['machine']['cores']} cores"
    return "\n".join([
        f"<!doctype html><html lang=en><meta charset=utf-8><title>taskquorum, commit by commit</title><style>{STYLE}</style>",
        f"<h1>taskquorum, commit by commit</h1><p>{html.escape(where)}</p>",
        f"<table><tr><th>figure<th>now<th>against the commit before</tr>{''.join(rows)}</table>",
        *curves,
        "</html>",
    ])  # fmt: skip


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="folder that stores the history (created if it does not exist)")
    parser.add_argument(
        "--bench", type=Path, default=ROOT / "bench" / "out", help="output folder of `make bench` and `make bench-scheduling`"
    )
    parser.add_argument("--load", type=Path, default=ROOT / "loadtest" / "out", help="output folder of `make loadtest`")
    given = parser.parse_args()
    found = figures(given.bench, given.load)
    if not found:
        print(f"nothing was measured: {given.bench} and {given.load} have no results. Run `make bench` first.", file=sys.stderr)
        return 1
    given.folder.mkdir(parents=True, exist_ok=True)
    keep(given.folder, found)
    known = points(given.folder)
    (given.folder / "index.html").write_text(page(known), encoding="utf-8")
    for name in sorted(found):
        if (worse := change(known, name)) is not None and worse > WORSE_BY:
            print(f"REGRESSION {name}: {worse:.0%} worse")
    print(f"written: {given.folder / 'index.html'}, {len(known)} commits")
    return 0


if __name__ == "__main__":
    sys.exit(main())

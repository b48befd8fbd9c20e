"""What the benchmarks measured, commit by commit: one JSON file a commit, and one static page with a curve a figure.

    python -m bench.trend FOLDER [--bench bench/out] [--load loadtest/out]

Takes in what `make bench`, `make loadtest` and `make bench-scheduling` left behind, whichever of them ran, and writes
FOLDER/index.html. A figure more than a tenth worse than that of the commit before, on the same kind of machine, is marked.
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
"""A change for the worse above this share is a regression."""
POINTS_MAX: Final = 200
"""Commits that the page draws."""
Point = Mapping[str, Any]


def _marks(marks: Sequence[Mapping[str, Any]], name: str, value: str, prefix: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    """A mark says its limit and whether it is met: with the value above the limit, that tells which way is better."""
    for mark in marks:
        if mark[value] is not None:
            yield prefix + mark[name], {"value": mark[value], "more_is_better": (mark[value] > mark["limit"]) == mark["pass"]}


def figures(bench: Path, load: Path) -> dict[str, dict[str, Any]]:
    """name → `{value, more_is_better}` of every result file that is there."""
    found: dict[str, dict[str, Any]] = {}
    if (harness := bench / "bench.json").exists():
        found.update(_marks(json.loads(harness.read_text())["marks"], "figure", "measured"))
    for path in sorted((bench / "scheduling").glob("*.json")):
        report = json.loads(path.read_text())
        found.update(_marks(report["marks"], "group", "value", f"scheduling {report['set']}: "))
    if (stats := load / "load_stats.csv").exists():
        with stats.open(newline="") as file:
            total = next(row for row in csv.DictReader(file) if row["Name"] == "Aggregated")
        found["Locust: requests per second"] = {"value": float(total["Requests/s"]), "more_is_better": True}
        found["Locust: p99, ms"] = {"value": float(total["99%"]), "more_is_better": False}
    return found


def keep(folder: Path, found: Mapping[str, Any]) -> None:
    """Writes this commit's file; measured again, it is replaced."""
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
    """The newest `POINTS_MAX` commits' files, oldest first."""
    read: list[Point] = [json.loads(path.read_text()) for path in folder.glob("*.json")]
    return sorted(read, key=lambda point: point["date"])[-POINTS_MAX:]


def change(known: Sequence[Point], name: str) -> float | None:
    """By which share the newest commit's figure is worse than the one before on the same kind of machine; below 0 it is better.
    None where there is nothing to compare."""
    newest = known[-1]
    here = newest["figures"].get(name)
    same = (point for point in reversed(known[:-1]) if point["machine"] == newest["machine"] and name in point["figures"])
    before = next(same, None)
    if here is None or before is None or not before["figures"][name]["value"]:
        return None
    share = here["value"] / before["figures"][name]["value"] - 1
    return float(-share if here["more_is_better"] else share)


def _curve(known: Sequence[Point], name: str) -> str:
    """A line for each kind of machine: figures of different ones are not compared."""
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
    """The history as one HTML text without any reference outside itself."""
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
    parser.add_argument("folder", type=Path, help="where the history lies; made if absent")
    parser.add_argument(
        "--bench", type=Path, default=ROOT / "bench" / "out", help="what `make bench` and `make bench-scheduling` left"
    )
    parser.add_argument("--load", type=Path, default=ROOT / "loadtest" / "out", help="what `make loadtest` left")
    given = parser.parse_args()
    found = figures(given.bench, given.load)
    if not found:
        print(f"nothing was measured: {given.bench} and {given.load} have no results", file=sys.stderr)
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

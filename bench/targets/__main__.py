"""Measures the design targets on real nodes, prints each result beside its target, and fails if one is missed.

    python -m bench.targets [--only load,faults,utilisation,nodes] [--out bench/out]

Run it on an otherwise idle machine. docs/reference/performance.md describes the methods.
"""

from __future__ import annotations

import argparse
import json
import math
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

from bench.figures.results import publish
from bench.harness import ROOT, commit, machine
from bench.targets import faults, many_nodes, page, under_load, utilisation
from bench.targets.table import Result, Target
from loadtest.run import USERS


class Phase(NamedTuple):
    description: str
    targets: Sequence[Target]
    measure: Callable[[], list[Result]]


def phases_for(given: argparse.Namespace) -> dict[str, Phase]:
    return {
        "load": Phase(
            f"Locust loads three nodes for {given.seconds} s",
            under_load.TARGETS,
            lambda: under_load.measure(given.out, given.users, given.seconds),
        ),
        "faults": Phase("Nodes and an agent are killed, and a disk stalls (about 90 s)", faults.TARGETS, faults.measure),
        "utilisation": Phase("An unequal fleet works off a backlog (about 20 s)", utilisation.TARGETS, utilisation.measure),
        "nodes": Phase("101 nodes start and run tasks (2 to 5 minutes)", many_nodes.TARGETS, many_nodes.measure),
    }


def results_of(phase: Phase) -> list[Result]:
    """Runs a phase. An error misses its targets, and the other phases still run."""
    try:
        return phase.measure()
    except Exception as error:  # noqa: BLE001 — it becomes the result.
        traceback.print_exc()
        return [Result(target, None, f"the measurement has failed: {error!r:.300}", has_failed=True) for target in phase.targets]


def line_of(result: Result) -> str:
    return f"{result.verdict:14}{result.target.title:27}{result.text}"


def to_json(result: Result) -> dict[str, Any]:
    target = result.target
    value = result.value if result.value is not None and math.isfinite(result.value) else None
    shown = {"target": target.title, "figure": target.figure, "limit": target.limit, "more_is_better": target.more_is_better}
    return shown | {"value": value, "text": result.text, "verdict": result.verdict}


def write_reports(results: Sequence[Result], out: Path) -> None:
    host = machine()
    date = datetime.now(UTC).isoformat(timespec="seconds")
    report = {"date": date, "commit": commit(), "machine": host, "results": list(map(to_json, results))}
    publish(results=report["results"])
    (out / "targets.json").write_text(json.dumps(report, indent=1))
    where = f"{date} · commit {report['commit']} · {host['cpu']}, {host['cores']} cores, shared by the nodes and the load"
    (out / "targets.html").write_text(page.render(results, where), encoding="utf-8")


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=lambda text: text.split(","), help="the phases to run, separated by commas")
    parser.add_argument("--users", type=int, default=USERS, help="number of Locust users")
    parser.add_argument("--seconds", type=int, default=under_load.SECONDS, help="duration of the Locust run")
    parser.add_argument("--out", type=Path, default=ROOT / "bench" / "out")
    given = parser.parse_args(arguments)
    phases = phases_for(given)
    names = given.only or list(phases)
    if unknown := [name for name in names if name not in phases]:
        parser.error(f"there is no phase {unknown[0]!r}. Choose from {', '.join(phases)}.")
    given.out.mkdir(parents=True, exist_ok=True)
    began = time.monotonic()
    results: list[Result] = []
    for number, name in enumerate(names, 1):
        print(f"[{number}/{len(names)}, after {time.monotonic() - began:.0f} s] {phases[name].description}", flush=True)
        results += results_of(phases[name])
    write_reports(results, given.out)
    print("", *map(line_of, results), sep="\n")
    print(f"\nThis took {time.monotonic() - began:.0f} s. The charts are in {given.out / 'targets.html'}")
    return 1 if any(result.verdict == "MISSED" for result in results) else 0


if __name__ == "__main__":
    sys.exit(main())

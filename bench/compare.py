"""Compares the CPU cost of a task cycle between two versions, running them alternately so that conditions are equal.

    python -m bench.compare OTHER_CHECKOUT [--pairs 10] [--only cycles_batched,cycles_single]

Each checkout runs its own harness on its own sources, which must contain the built extension and kernels.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median

from bench.harness import ROOT

RUN_S = 300


def measure(checkout: Path, names: list[str]) -> dict[str, float]:
    """Returns the CPU seconds that all nodes spend per 1,000 cycles, by benchmark name."""
    with tempfile.TemporaryDirectory(prefix="taskquorum-compare-") as out:
        subprocess.run(
            [sys.executable, "-m", "bench.harness", "--quick", "--only", ",".join(names), "--out", out],
            cwd=checkout,
            env=os.environ | {"PYTHONPATH": str(checkout / "pysrc")},
            stdout=subprocess.DEVNULL,
            timeout=RUN_S,
            check=True,
        )
        figures = json.loads((Path(out) / "bench.json").read_text())["figures"]
    return {name: figures[name]["node_cpu_s_per_1000"] for name in names}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path, help="a checkout of the version to compare with")
    parser.add_argument("--pairs", type=int, default=10)
    parser.add_argument("--only", default="cycles_batched,cycles_single")
    given = parser.parse_args()
    names = given.only.split(",")
    ratios: dict[str, list[float]] = {name: [] for name in names}
    for pair in range(given.pairs):
        order = [given.other.resolve(), ROOT]
        found = {checkout: measure(checkout, names) for checkout in (order if pair % 2 == 0 else reversed(order))}
        for name in names:
            before, here = found[order[0]][name], found[ROOT][name]
            ratios[name].append(here / before)
            print(f"{pair + 1:2} {name}: {before:.3f} there, {here:.3f} here, ratio {here / before:.3f}", flush=True)
    for name in names:
        print(f"{name}: median ratio {median(ratios[name]):.3f} of {given.pairs} pairs")


if __name__ == "__main__":
    main()

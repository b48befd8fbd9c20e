"""Runs benchmarks one after the other, stores the published figures, and rewrites the manual's tables: `make bench-all`.

    python -m bench.figures [NAME ...] [--minutes-max M] [--published]
    python -m bench.figures --list
    python -m bench.figures --tables

Each command's output is saved in bench/out/figures. A command that misses a target or fails does not stop the others. The exit
code is 1 if any command's exit code was not 0.
"""

import argparse
import os
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from bench.figures import pages, results
from bench.figures.catalog import BENCHMARKS, Benchmark
from bench.harness import ROOT, machine

OUT: Final = ROOT / "bench" / "out" / "figures"


def run(name: str, benchmark: Benchmark, origin: dict[str, Any]) -> int:
    published = OUT / f"{name}.jsonl"
    published.unlink(missing_ok=True)
    programs = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    environment = os.environ | {"PATH": programs, results.VARIABLE: str(published)}
    began = time.monotonic()
    with (OUT / f"{name}.txt").open("w") as output:
        print(f"{origin}\n$ {benchmark.command}", file=output, flush=True)
        code = subprocess.call(benchmark.command, shell=True, cwd=ROOT, env=environment, stdout=output, stderr=output)
    print(f"{name}: exit code {code} after {time.monotonic() - began:.0f} s", flush=True)
    # A benchmark publishes only when it has finished, so a missed target is stored and a crash is not.
    if benchmark.is_published and published.exists():
        results.store(name, origin | {"command": benchmark.command}, published)
    return code


def main() -> int:
    parser = argparse.ArgumentParser(__package__, description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="benchmarks to run (default: all)")
    parser.add_argument("--minutes-max", type=float, default=float("inf"), help="skip those that are expected to take longer")
    parser.add_argument("--published", action="store_true", help="skip those whose figures the manual does not show")
    parser.add_argument("--list", action="store_true", help="print the commands instead of running them")
    parser.add_argument("--tables", action="store_true", help="only rewrite the manual's tables from the stored results")
    given = parser.parse_args()
    if unknown := [name for name in given.names if name not in BENCHMARKS]:
        parser.error(f"unknown name {unknown[0]!r}. Use --list to see the names.")
    named = {name: BENCHMARKS[name] for name in given.names or BENCHMARKS}
    short = {name: one for name, one in named.items() if one.minutes <= given.minutes_max}
    chosen = {name: one for name, one in short.items() if one.is_published or not given.published}
    if given.list:
        for name, benchmark in chosen.items():
            print(f"{name:18}{benchmark.minutes:4g} min  {benchmark.command}")
        return 0
    codes = []
    if not given.tables:
        OUT.mkdir(parents=True, exist_ok=True)
        origin = {"commit": results.measured_commit(), "date": f"{datetime.now(UTC):%Y-%m-%d}", "machine": machine()}
        codes = [run(name, benchmark, origin) for name, benchmark in chosen.items()]
    for path, text in pages.regenerated().items():
        path.write_text(text)
    return int(any(codes))


if __name__ == "__main__":
    sys.exit(main())

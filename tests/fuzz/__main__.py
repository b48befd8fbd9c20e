"""Builds the fuzz targets, runs them side by side, and prints a table of their executions and CPU time."""

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor

from tests.fuzz import build, campaign, targets
from tests.support.skip import Skip


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help=f"any of {', '.join(targets.ALL)} (default: all)")
    parser.add_argument("--minutes", type=float, default=20, help="wall time of each target; 0 only builds them")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--no-build", action="store_true", help="run the targets as they were last built")
    options = parser.parse_args()
    names = options.targets or targets.ALL
    if unknown := set(names) - set(targets.ALL):
        parser.error(f"unknown target {min(unknown)!r}: choose from {', '.join(targets.ALL)}")
    try:
        build.build(() if options.no_build else names)
    except Skip as missing:
        parser.error(str(missing))
    if not options.minutes:
        return 0
    print("| target | executions | CPU seconds | edges | findings |\n|---|---|---|---|---|", flush=True)
    problems = []
    with ThreadPoolExecutor(len(names)) as pool:
        runs = [pool.submit(campaign.run, name, max(1, round(options.minutes * 60)), options.seed) for name in names]
    for run in runs:
        try:
            target, executions, cpu_s, edges, findings = run.result()
        except RuntimeError as error:
            problems.append(str(error))
        else:
            print(f"| `{target}` | {executions:,} | {cpu_s:.0f} | {edges:,} | {len(findings)} |")
            problems += [f"finding: {finding}" for finding in findings]
    for problem in problems:
        print(problem)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())

"""Runs the fault suites and reports their results."""

import argparse
import os
import tempfile
from pathlib import Path

from tests.fault_suites import report, results, suites
from tests.fault_suites.runner import run
from tests.fault_suites.suite import Skip

EXIT_VIOLATION = 1
EXIT_ERROR = 2
OUTSIDE_CI = ("docker",)
"""Suites that `.ci/run` may skip without failing. The release workflow tests the Docker image with `make docker-test`."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fault_suites", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    runs = commands.add_parser("run", help="run the named suites, or all suites if none is named")
    runs.add_argument("names", nargs="*", metavar="NAME", help=f"any of: {', '.join(suites.names())}")
    runs.add_argument("--count", type=int, help="number of seeds to run (default: the suite's full count)")
    runs.add_argument("--first", type=int, default=1, help="the first seed (default 1)")
    runs.add_argument(
        "--cut",
        action="store_true",
        help="run the small number of seeds that CI uses, without reading or writing recorded results",
    )
    runs.add_argument(
        "--again", action="store_true", help="also run seeds that are already recorded, and do not record the results"
    )
    runs.add_argument(
        "--budget",
        type=float,
        metavar="SECONDS",
        help="stop each suite after this many seconds; the next run continues with the remaining seeds",
    )
    commands.add_parser("list", help="list the suites with their numbers of runs")
    commands.add_parser(
        "report", help="merge new results into tests/fault_suites/results.json and update the table in docs/internals/testing.md"
    )
    arguments = parser.parse_args()
    if arguments.command == "list":
        for suite in map(suites.load, suites.names()):
            print(f"{suite.name:14} {suite.full:7} {suite.cut:4}  {suite.title}")
        return 0
    if arguments.command == "report":
        return report.write()
    return _run(arguments)


def _run(arguments: argparse.Namespace) -> int:
    worst = 0
    for suite in map(suites.load, arguments.names or suites.names()):
        count = arguments.count or (suite.cut if arguments.cut else suite.full)
        with tempfile.TemporaryDirectory(prefix="taskquorum-trust-out-") as scratch:
            out = Path(scratch) if arguments.cut or arguments.again else results.OUT
            try:
                totals = run(suite, count, arguments.first, out, arguments.budget)
            except Skip as skip:
                print(f"{suite.name}: SKIPPED: {skip}", flush=True)
                if os.environ.get("TASKQUORUM_TESTS_NEED_TOOLS") and suite.name not in OUTSIDE_CI:
                    print(f"{suite.name} must not be skipped in CI", flush=True)
                    worst = max(worst, EXIT_ERROR)
                continue
        if totals.violations:
            worst = max(worst, EXIT_VIOLATION)
        elif totals.errors:
            worst = max(worst, EXIT_ERROR)
    return worst

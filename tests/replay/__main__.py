"""Command line of the replay test generator. Run `python -m tests.replay --help` for its options."""

from __future__ import annotations

import argparse
import sys
import time
from pathlib import Path

from tests.replay.campaign import MODES, Setup, run_campaign
from tests.replay.comparison import compare
from tests.replay.driver import Plan
from tests.replay.explain import explain
from tests.replay.programs import FEATURES, MIXES, Mix


def _parser() -> argparse.ArgumentParser:
    tables = {"modes": MODES, "features": FEATURES}
    parser = argparse.ArgumentParser(
        prog="python -m tests.replay",
        description="Runs generated task programs with a crash at every point, and compares each run with an oracle.",
        epilog="\n\n".join(
            "\n".join([f"{title}:", *(f"  {name:18}{text}" for name, text in table.items())]) for title, table in tables.items()
        ),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--mode", choices=MODES, default="default", help="which SDK runs the programs (default: default)")
    parser.add_argument("--mix", choices=MIXES, default="prototype", help="a named set of features (default: prototype)")
    parser.add_argument(
        "--features", nargs="+", choices=FEATURES, default=[], metavar="NAME", help="add these features to every program"
    )
    parser.add_argument(
        "--without", nargs="+", choices=FEATURES, default=[], metavar="NAME", help="leave these features out of every program"
    )
    parser.add_argument("--first-seed", type=int, default=0, help="the seed of the first program (default: 0)")
    parser.add_argument("--seeds", type=int, help="how many programs to generate (default: 100, or as many as --runs needs)")
    parser.add_argument("--runs", type=int, help="stop after the program that brings the total to this number of runs")
    parser.add_argument("--processes", type=int, default=1, help="how many processes share the work (default: 1)")
    parser.add_argument(
        "--earlier", type=Path, metavar="FOLDER", help="the folder that contains the taskquorum package of b6dcb7e or later"
    )
    parser.add_argument(
        "--compare", action="store_true", help="list the programs that run correctly on the earlier SDK but not on this SDK"
    )
    parser.add_argument("--strict", action="store_true", help="with --earlier: set strict_replay=True, which b6dcb7e lacks")
    parser.add_argument("--explain", type=int, metavar="SEED", help="describe the worst run of one program")
    parser.add_argument("--at", nargs="*", metavar="POINT[:EVENT]", help="with --explain: describe the run with these events")
    parser.add_argument("--upgrade-after", type=int, default=0, metavar="N", help="with --at: upgrade after this attempt")
    return parser


def main() -> int:
    """Runs the command and returns its exit status.

    The status is 1 if a run has a verdict that its mode forbids, or if `--compare` found a regression.
    """
    parser = _parser()
    options = parser.parse_args()
    if options.earlier is None and (options.compare or options.mode in ("earlier", "upgraded")):
        parser.error("this mode needs an earlier SDK. Pass the folder that contains its package with --earlier.")
    mix, without = MIXES[options.mix], frozenset(options.without)
    setup = Setup(options.mode, Mix(mix.always | set(options.features), mix.sometimes, without), options.earlier, options.strict)
    if options.explain is not None:
        events = {int(point): event or "crash" for point, _, event in (text.partition(":") for text in options.at or ())}
        print(explain(setup, options.explain, None if options.at is None else Plan(events, options.upgrade_after)))
        return 0
    seeds, started = range(options.first_seed, options.first_seed + (options.seeds or options.runs or 100)), time.monotonic()
    if options.compare:
        comparison = compare(setup, seeds, options.runs, options.processes)
        report, faults = str(comparison), len(comparison.regressions)
    else:
        tally = run_campaign(setup, seeds, options.runs, options.processes)
        report, faults = str(tally), tally.count(*setup.faults)
    print(f"{report}\nThis took {time.monotonic() - started:.1f} s. Add --explain SEED to see a program and its worst run.")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main())

"""Command line of the generator of retries and forks. Run `python -m tests.replay.retries --help` for its options."""

from __future__ import annotations

import argparse
import functools
import logging
import sys
from pathlib import Path

from taskquorum.testing import LocalCluster
from tests.replay.campaign import for_each_seed
from tests.replay.retries.campaign import Tally, check_seed, compare_seed, total
from tests.replay.retries.on_node import run_on_node
from tests.replay.retries.programs import generate


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.replay.retries",
        description="Retries and forks generated agent loops, and checks that no kept payment is made again.",
    )
    parser.add_argument("--first-seed", type=int, default=0, help="the seed of the first program (default: 0)")
    parser.add_argument("--seeds", type=int, default=100, help="how many programs to generate (default: 100)")
    parser.add_argument("--processes", type=int, default=1, help="how many processes share the work (default: 1)")
    parser.add_argument("--real-node", action="store_true", help="run each program once on a real node, without crashes")
    parser.add_argument("--earlier", type=Path, metavar="FOLDER", help="use the taskquorum package in this folder")
    parser.add_argument(
        "--compare", action="store_true", help="leave out the retries, and expect the same decisions as on the earlier SDK"
    )
    options = parser.parse_args()
    if options.compare and options.earlier is None:
        parser.error("--compare needs an earlier SDK. Pass the folder that contains its package with --earlier.")
    logging.disable(logging.ERROR)
    seeds = range(options.first_seed, options.first_seed + options.seeds)
    if options.real_node:
        tally = Tally()
        with LocalCluster() as cluster:
            for shop in run_on_node(cluster, map(generate, seeds)):
                tally.count(shop, "on a real node")
    else:
        check = functools.partial(compare_seed if options.compare else check_seed, earlier=options.earlier)
        tally = total(for_each_seed(check, seeds, options.processes))
    print(tally)
    return 1 if tally.wrong else 0


if __name__ == "__main__":
    sys.exit(main())

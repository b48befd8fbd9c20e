"""Runs mixed jobs on three real nodes under random faults, and prints one line for each seed and all its violations."""

import argparse
import logging

from tests.mixed.run import run_seed

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--first", type=int, default=1, help="the first seed")
parser.add_argument("--seeds", type=int, default=1, help="the number of seeds")
parser.add_argument("--seconds", type=float, default=45, help="how long each seed injects faults")
arguments = parser.parse_args()
logging.disable(logging.WARNING)
has_violations = False
for seed in range(arguments.first, arguments.first + arguments.seeds):
    outcome = run_seed(seed, arguments.seconds)
    print(outcome.summary(), flush=True)
    if outcome.violations:
        has_violations = True
        print(outcome.report(), flush=True)
raise SystemExit(has_violations)

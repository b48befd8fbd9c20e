"""Runs jobs on fleets of unequal agents, and compares them with a plain shared queue: `python -m bench.fleets --seeds 1,2,3`.

Each fleet has a real node of its own. The agents sleep instead of working, and report a constant load, because they stand for
separate machines. A seed takes about three minutes, or two seconds with `--virtual`.

The figures are geometric means of a job's time, relative to a simulated queue without latency in which the oldest task goes to a
random free slot. `choices` replays the real placements without latency too.
"""

from __future__ import annotations

import argparse
import logging
from concurrent.futures import ThreadPoolExecutor
from typing import Final
from unittest import mock

from bench.figures.results import publish
from bench.fleets.measure import Result, VirtualSystem, measure, summary
from bench.fleets.real import RealSystem
from bench.fleets.scenarios import Fleet
from taskquorum.testing import LocalCluster
from taskquorum_server.scheduling.kernels.jit import use_machine_code

FLEETS: Final = 8
LOAD: Final = {"cpu": 0.05, "memory": 0.05, "network": 0.0}


def on_real_node(fleet: Fleet) -> list[Result]:
    with LocalCluster(lease_s=15) as cluster:
        return measure(fleet, RealSystem(cluster, fleet.workers))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.fleets", description=__doc__)
    parser.add_argument("--seeds", default="1", help="comma-separated seeds, each of which gives eight fleets")
    parser.add_argument("--any-level", action="store_true", help="tasks ask for a minimum level, and prefer no higher one")
    parser.add_argument("--virtual", action="store_true", help="run the policy and the state machine in virtual time")
    parser.add_argument("--parallel", type=int, default=4, help="the number of real fleets that run at once")
    options = parser.parse_args()
    logging.basicConfig()
    logging.disable(logging.WARNING)
    fleets = [Fleet(int(seed), number, options.any_level) for seed in options.seeds.split(",") for number in range(FLEETS)]
    if options.virtual:
        use_machine_code()
        found = [measure(fleet, VirtualSystem(fleet.workers)) for fleet in fleets]
    else:
        constant_load = mock.patch("taskquorum.agent.worker.machine_load.Load.read", lambda _: LOAD)
        with constant_load, ThreadPoolExecutor(options.parallel) as pool:
            found = list(pool.map(on_real_node, fleets))
    print(f"{'':14} {'real':>6} {'choices':>8}")
    rows = summary([result for results in found for result in results])
    publish(rows={row: result.real for row, result in rows.items()})
    for result in rows.values():
        print(f"{result.row:14} {result.real:6.2f} {result.choices:8.2f}")


if __name__ == "__main__":
    main()

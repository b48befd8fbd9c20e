"""Runs steps, conversations, signals and token streams on taskquorum, DBOS and Restate in turn, and prints the ratios.

    python -m bench.sdk.durable
    python -m bench.sdk.durable --systems taskquorum --only steps,latency --rounds 1

`dbos1` and `dbos3` have one and three copies of their data. `restate` runs no signals or streams.
`earlier` runs the current nodes with the agents of commit a3fc37f, which `make earlier` builds.
The command enters a network namespace that has only loopback.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import sys
import tempfile
from importlib import import_module
from pathlib import Path
from typing import Final

import uvloop

from bench.figures.results import publish
from bench.sdk import summary
from bench.sdk.client import Figures, tune_collector
from bench.sdk.durable.targets import RATIOS
from bench.sdk.durable.workloads import WORKLOADS
from tests.support.seaweedfs import is_isolated, isolated

EARLIER: Final = Path("build/earlier/a3fc37f").absolute()
SYSTEMS: Final[dict[str, tuple[str, object]]] = {
    "taskquorum": ("on_taskquorum", {}),
    "dbos1": ("on_dbos", 1),
    "dbos3": ("on_dbos", 3),
    "restate": ("on_restate", None),
    "earlier": ("on_taskquorum", {"PYTHONPATH": str(EARLIER)}),
}


async def measure(name: str, only: list[str], seconds: float) -> Figures:
    (module, option), figures = SYSTEMS[name], Figures()
    with tempfile.TemporaryDirectory() as directory:
        async with (
            asyncio.timeout(120 + 10 * seconds),
            import_module(f"{__package__}.{module}").started(Path(directory), option) as system,
        ):
            tune_collector()
            await asyncio.gather(*(system.run("steps", 10) for _ in range(20)))
            for workload in only:
                if workload in ("signals", "streams") and not hasattr(system, "start"):
                    continue
                figures |= await WORKLOADS[workload](system, seconds)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(__package__, description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", default="taskquorum,dbos1,dbos3,restate", help=f"comma-separated, from {', '.join(SYSTEMS)}")
    parser.add_argument("--only", default=",".join(WORKLOADS), help="comma-separated workloads (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=5, help="duration of each load (default: %(default)s)")
    given = parser.parse_args()
    systems, only = given.systems.split(","), given.only.split(",")
    if unknown := {*systems} - SYSTEMS.keys() or {*only} - WORKLOADS.keys():
        parser.error(f"unknown name {min(unknown)!r}")
    if "earlier" in systems and not EARLIER.is_dir():
        parser.error(f"{EARLIER} does not exist. Run `make earlier`")
    if not is_isolated():
        command = isolated([sys.executable, "-m", str(__package__), *sys.argv[1:]])
        os.execvp(command[0], command)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    rounds: list[dict[str, Figures]] = [{} for _ in range(given.rounds)]
    for index, found in enumerate(rounds):
        for name in summary.in_turn(systems, index):
            found[name] = uvloop.run(measure(name, only, given.seconds))
            print(f"round {index + 1}, {name}: {summary.listed(found[name])}", flush=True)
    publish(rounds=rounds)
    print("", *summary.report(rounds, {name: name for name in rounds[0][systems[0]]}, RATIOS), sep="\n")


if __name__ == "__main__":
    main()

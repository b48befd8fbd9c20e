"""Runs trivial tasks through the SDK and through other durable queues in turn, and prints medians, ranges and ratios.

    python -m bench.sdk                                    # Every system, in five rounds of 60 seconds
    python -m bench.sdk --systems taskquorum,nats --seconds 20
    python -m bench.sdk --only throughput                  # A short trial of this version alone, with CPU time by thread

Every system gets new servers for each run, two workers with 100 slots each, and one client with 2,000 tasks in flight. It syncs
every write, and deletes old results during the run. `tenfold` is taskquorum with ten times as many stored tasks.
Every second round reverses the order of the systems, and child processes are counted. `NOT SUSTAINED` means that a system deleted
fewer than 90 % as many tasks as it ran, or that no taskquorum node flushed its state.

* `taskquorum` has default settings, except for retention. In runs under 60 seconds, `flush_dirty_ms` is half of the run.
* `nats` runs with `sync_interval: always`, and with all leaders on the clients' server. Tasks and results use two replicated
  streams. It needs `nats-server` 2.11 or newer.
* `pgqueuer` takes batches of 50 from PostgreSQL with two standbys and quorum commit. It needs Debian's `postgresql`.
* `celery` prefetches 100 tasks and acknowledges late, without a pool or uvloop. It needs `redis-server` or `valkey-server`, which
  runs with `appendfsync always` and no replica.
"""

from __future__ import annotations

import argparse
import json
import signal
import sys
import traceback
from pathlib import Path
from typing import Final

from bench.figures.results import publish
from bench.harness import machine
from bench.sdk import summary, trial
from bench.sdk.client import Figures
from bench.sdk.systems import SYSTEMS, MissingError

FULL: Final = {"systems": list(SYSTEMS), "rounds": 5, "seconds": 60.0, "stored": 50_000}
SHORT: Final = {"systems": ["taskquorum"], "rounds": 1, "seconds": 5.0, "stored": 5_000}
STORED_MIN: Final = 5_000
"""With fewer, a result could be deleted before the client has read it."""


def parse() -> argparse.Namespace:
    def names(text: str) -> list[str]:
        return text.split(",")

    def defaults(name: str) -> str:
        return f"(default: {FULL[name]}, or {SHORT[name]} with --only)"

    parser = argparse.ArgumentParser("bench.sdk", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", type=names, help=f"comma-separated measurements, from {', '.join(trial.MEASUREMENTS)}")
    parser.add_argument("--systems", type=names, help=f"comma-separated systems, from {', '.join(SYSTEMS)}")
    parser.add_argument("--rounds", type=int, help=f"number of runs of each system {defaults('rounds')}")
    parser.add_argument("--seconds", type=float, help=f"duration of the measured load in each run {defaults('seconds')}")
    parser.add_argument("--stored", type=int, help=f"number of finished tasks that each system keeps {defaults('stored')}")
    parser.add_argument("--out", type=Path, help="file to write the figures of every run to, as JSON")
    parser.set_defaults(**(SHORT if parser.parse_args().only else FULL))
    given = parser.parse_args()
    given.only = given.only or trial.MEASUREMENTS
    for chosen, known in ((given.only, trial.MEASUREMENTS), (given.systems, SYSTEMS)):
        if unknown := [name for name in chosen if name not in known]:
            parser.error(f"unknown name {unknown[0]!r}. Choose from {', '.join(known)}")
    if given.rounds < 1 or given.seconds <= 0 or given.stored < STORED_MIN:
        parser.error(f"--rounds and --seconds must be positive, and --stored must be at least {STORED_MIN}")
    return given


def installed(names: list[str]) -> dict[str, str]:
    """Prints each system's versions or the reason why it is left out, and returns the versions of those that can run."""
    found = {}
    for name in names:
        try:
            found[name] = SYSTEMS[name].versions()
            print(f"{name}: {found[name]}", flush=True)
        except MissingError as error:
            print(f"{name}: LEFT OUT, because {error}", flush=True)
    return found


def main() -> int:
    given = parse()
    # Treat SIGTERM like Ctrl-C, so that the servers are stopped and their files are deleted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    versions = installed(given.systems)
    setup = {"machine": machine(), "versions": versions, "seconds": given.seconds, "stored": given.stored}
    rounds: list[dict[str, Figures]] = []
    failed = not versions
    try:
        for index in range(given.rounds):
            rounds.append({})
            for name in summary.in_turn(list(versions), index):
                try:
                    figures, threads = trial.run(SYSTEMS[name], given.only, given.seconds, given.stored)
                except OSError, RuntimeError:
                    print(f"round {index + 1}, {name}: FAILED\n{traceback.format_exc()}", flush=True)
                    failed = True
                    continue
                rounds[-1][name] = figures
                print(f"round {index + 1}, {name}: {summary.listed(figures)}", flush=True)
                if threads and SYSTEMS[name].module == "on_taskquorum":
                    print(f"  µs per task by thread: {summary.listed(dict(sorted(threads.items(), key=lambda item: -item[1])))}")
                if given.out:
                    given.out.parent.mkdir(parents=True, exist_ok=True)
                    given.out.write_text(json.dumps(setup | {"rounds": rounds}, indent=1) + "\n")
    finally:
        # An interrupted benchmark still reports the runs that it has finished.
        print("", *summary.report(rounds), sep="\n")
    if not failed and len(versions) == len(given.systems):
        publish(versions=versions, rounds=rounds)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())

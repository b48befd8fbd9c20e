"""Prints what operations cost in round trips between three nodes, through the leader and through a follower.

    python -m bench.distance [--etcd PATH] [--only chat,call] [--rounds 1]

The client and the agent are next to the node that they use. "Busy" adds 12 key writes and 3 key reads in each round trip, spread
over the nodes. Each cell is the median of the rounds' medians. CPU time and disk syncs count too, so use an idle machine.
The command enters a network namespace that has only loopback.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import functools
import logging
import os
import random
import signal
import statistics
import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Final

from bench.distance import network, systems
from bench.distance.operations import Rows, Site, timed
from bench.distance.systems import URLS, Keys
from bench.figures.results import publish
from bench.sdk.summary import in_turn
from tests.support.process import Process
from tests.support.seaweedfs import is_isolated, isolated

SAMPLES: Final = {"keys": 11, "submit": 3, "steps": 1, "crowd": 1, "call": 3, "chat": 3, "refill": 1}
"""The measurements, and how often each is made in a round."""
COLUMNS: Final = ("leader", "follower", "busy leader", "busy follower")

Cells = dict[tuple[str, str], list[float]]
"""Seconds for each row and column."""


async def time_keys(name: str, keys: Keys, node: int, round_trip_s: float) -> Rows:
    rows = []
    for row, operation in (("key write", keys.write), ("key read", keys.read)):
        await asyncio.sleep(random.uniform(0, round_trip_s))
        rows.append((f"{row}, {name}", await timed(operation(node))))
    return rows


async def measure(name: str, etcd: str, only: list[str], round_trip_s: float) -> Cells:
    cells: Cells = defaultdict(list)
    async with systems.started(name, etcd) as keys, contextlib.AsyncExitStack() as stack:
        leader = await keys.leader()
        nodes = {"leader": leader, "follower": (leader + 1) % len(URLS)}
        measurements: dict[str, dict[str, Callable[[], Awaitable[Rows]]]] = {}
        for role, node in nodes.items():
            measurements[role] = {"keys": functools.partial(time_keys, name, keys, node, round_trip_s)}
            if name == "taskquorum":
                site = Site(node, round_trip_s)
                await stack.enter_async_context(site.opened())
                measurements[role] |= {kind: getattr(site, kind) for kind in SAMPLES if kind != "keys"}

        async def fill(prefix: str) -> None:
            for role, offered in measurements.items():
                planned = [offered[kind] for kind in only if kind in offered for _ in range(SAMPLES[kind])]
                for measurement in planned:
                    for row, seconds in await measurement():
                        cells[row, prefix + role].append(seconds)

        await fill("")
        with Process([sys.executable, "-m", systems.__name__, name, str(round_trip_s)]) as load:
            await asyncio.sleep(2)
            await fill("busy ")
            assert load.alive, "the background load has failed"
        assert await keys.leader() == leader, "the leader has changed"
    return cells


def main() -> None:
    parser = argparse.ArgumentParser(__package__, description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--etcd", default="", help="the path of etcd, to measure its keys too")
    parser.add_argument("--only", default=",".join(SAMPLES), help="comma-separated (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--round-trip-ms", type=float, default=80)
    given = parser.parse_args()
    only = given.only.split(",")
    if unknown := set(only) - SAMPLES.keys():
        parser.error(f"unknown name {min(unknown)!r}")
    if not is_isolated():
        command = isolated([sys.executable, "-m", str(__package__), *sys.argv[1:]])
        os.execvp(command[0], command)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    logging.basicConfig(level=logging.WARNING)
    os.environ["no_proxy"] = "*"
    round_trip_s = given.round_trip_ms / 1000
    medians: Cells = defaultdict(list)
    with Process([sys.executable, "-m", network.__name__, str(round_trip_s)]):
        for index in range(given.rounds):
            for name in in_turn(["taskquorum", "etcd"] if given.etcd else ["taskquorum"], index):
                for cell, samples in asyncio.run(measure(name, given.etcd, only, round_trip_s)).items():
                    medians[cell].append(statistics.median(samples))
    rows = dict.fromkeys(row for row, _ in medians)
    round_trips = {row: [statistics.median(medians[row, column]) / round_trip_s for column in COLUMNS] for row in rows}
    publish(round_trips=round_trips)
    print(f"{f'round trips of {given.round_trip_ms:g} ms':40}" + "".join(f"{column:>15}" for column in COLUMNS))
    for row, cells in round_trips.items():
        print(f"{row:40}" + "".join(f"{cell:15.2f}" for cell in cells))


if __name__ == "__main__":
    main()

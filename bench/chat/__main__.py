"""Streams the same replies through several systems in turn, and prints the CPU time of a reply and the time to its first token.

    python -m bench.chat
    python -m bench.chat --systems bare,wrapped --users 100 --rounds 1

This process is the web server. The command enters a network namespace that has only loopback.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import socket
import statistics
import sys
import time
from importlib import import_module
from typing import Final

from bench.chat import workload
from bench.chat.workload import System
from bench.processes import cpu_seconds
from bench.sdk import summary
from bench.sdk.client import Figures
from bench.sdk.summary import Ratio
from tests.support.process import Process
from tests.support.seaweedfs import is_isolated, isolated
from tests.support.waiting import until

SYSTEMS: Final = {
    "bare": "bare",
    "wrapped": "on_taskquorum",
    "chat_turn": "on_taskquorum",
    "typescript": "on_taskquorum",
    "dbos": "on_dbos",
    "dbos_batched": "on_dbos",
}
RATIOS: Final = (
    Ratio(("wrapped", "cpu_ms"), ("bare", "cpu_ms"), "≤", 1.9),
    Ratio(("wrapped", "agent_ms"), ("bare", "cpu_ms"), "≤", 1.4),
    Ratio(("wrapped", "cpu_ms"), ("dbos", "cpu_ms"), "≤", 1),
    Ratio(("wrapped", "cpu_ms"), ("dbos_batched", "cpu_ms")),
    Ratio(("chat_turn", "cpu_ms"), ("bare", "cpu_ms")),
    Ratio(("typescript", "cpu_ms"), ("bare", "cpu_ms")),
)
RUN_S_MAX: Final = 300


async def first_token_ms(system: System, user: int) -> float:
    """Reads a whole reply, and checks that no token is missing."""
    began = time.monotonic()
    first = 0.0
    seen = ""
    async for piece in system.reply(user):
        if piece and not first:
            first = time.monotonic()
        seen = "" if piece is None else seen + piece
    assert len(seen.split()) == workload.TOKENS, seen[:200]
    return 1000 * (first - began)


def cpu_ms(system: System) -> Figures:
    others = {f"{name}_ms": 1000 * cpu_seconds(pids) for name, pids in system.processes.items()}
    return {"web_ms": 1000 * time.process_time(), **others}


async def measure(name: str, users: int, turns: int) -> Figures:
    async def converse(user: int) -> list[float]:
        await asyncio.sleep(workload.TOKENS * workload.PAUSE_S * user / users)
        return [await first_token_ms(system, user) for _ in range(turns)]

    async with asyncio.timeout(RUN_S_MAX), import_module(f"{__package__}.{SYSTEMS[name]}").started(name, users) as system:
        await first_token_ms(system, 0)
        before = cpu_ms(system)
        firsts = [first for own in await asyncio.gather(*map(converse, range(users))) for first in own]
        used = {figure: (after - before[figure]) / len(firsts) for figure, after in cpu_ms(system).items()}
    return {"cpu_ms": sum(used.values()), **used, "first_p50_ms": statistics.median(firsts), "first_max_ms": max(firsts)}


def is_provider_ready() -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", workload.PORT)) == 0


def main() -> None:
    parser = argparse.ArgumentParser(__package__, description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", default=",".join(SYSTEMS), help="comma-separated (default: %(default)s)")
    parser.add_argument("--users", type=int, default=30)
    parser.add_argument("--turns", type=int, default=2, help="replies for each user (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    systems = given.systems.split(",")
    if unknown := set(systems) - SYSTEMS.keys():
        parser.error(f"unknown name {min(unknown)!r}")
    if not is_isolated():
        command = isolated([sys.executable, "-m", str(__package__), *sys.argv[1:]])
        os.execvp(command[0], command)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.environ.update(workload.ENVIRONMENT, no_proxy="*")
    rounds: list[dict[str, Figures]] = [{} for _ in range(given.rounds)]
    with Process([sys.executable, "-m", workload.__name__]):
        until(is_provider_ready, "the provider listens", 60)
        for index, found in enumerate(rounds):
            for name in summary.in_turn(systems, index):
                found[name] = asyncio.run(measure(name, given.users, given.turns))
                print(f"round {index + 1}, {name}: {summary.listed(found[name])}", flush=True)
    titles = {figure: figure for figures in rounds[0].values() for figure in figures}
    print("", *summary.report(rounds, titles, RATIOS), sep="\n")


if __name__ == "__main__":
    main()

"""Streams the same replies through several systems in turn, and prints the CPU time of a reply and the delays of its tokens.

    python -m bench.chat
    python -m bench.chat --systems bare,chat_turn --users 60 --rounds 1 --tls

This process is the web server. The command enters a network namespace that has only loopback.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import signal
import socket
import statistics
import sys
import tempfile
import time
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple

from bench.chat import workload
from bench.chat.targets import RATIOS
from bench.chat.workload import System
from bench.figures.results import publish
from bench.processes import cpu_seconds
from bench.sdk import summary
from bench.sdk.client import Figures
from tests.support.process import Process
from tests.support.seaweedfs import is_isolated, isolated
from tests.support.waiting import until

SYSTEMS: Final = {
    "bare": "bare",
    "wrapped": "on_taskquorum",
    "chat_turn": "on_taskquorum",
    "unbatched": "on_taskquorum",
    "bare_ai_sdk": "bare_ai_sdk",
    "typescript": "on_taskquorum",
    "dbos": "on_dbos",
    "dbos_batched": "on_dbos",
}
RUN_S_MAX: Final = 300


class Reply(NamedTuple):
    first_ms: float
    """The time from the message to the first token."""
    delays_ms: list[int]
    """For each token, the time from the provider to the web server."""
    updates: int


async def read_reply(system: System, user: int) -> Reply:
    """Reads a whole reply, and checks that no token is missing."""
    began = time.monotonic()
    first = 0.0
    delays_ms: list[int] = []
    shown_count = 0
    updates = 0
    async for piece in system.reply(user):
        shown = [] if piece is None else workload.delays_ms(piece)
        # A chat turn finally replaces the streamed text with the stored reply. Those tokens count only if they are new.
        new = shown[len(delays_ms) - shown_count :]
        shown_count = 0 if piece is None else shown_count + len(shown)
        if new:
            first = first or time.monotonic()
            delays_ms += new
            updates += 1
    assert shown_count == workload.TOKENS, shown_count
    return Reply(1000 * (first - began), delays_ms, updates)


def timing(replies: list[Reply]) -> Figures:
    return {
        "first_p50_ms": statistics.median(reply.first_ms for reply in replies),
        "first_max_ms": max(reply.first_ms for reply in replies),
        "token_delay_p50_ms": statistics.median(delay for reply in replies for delay in reply.delays_ms),
        "last_delay_p50_ms": statistics.median(reply.delays_ms[-1] for reply in replies),
        "updates": statistics.median(reply.updates for reply in replies),
    }


def cpu_ms(system: System) -> Figures:
    others = {f"{name}_ms": 1000 * cpu_seconds(pids) for name, pids in system.processes.items()}
    return {"web_ms": 1000 * time.process_time(), **others}


async def measure(name: str, users: int, turns: int) -> Figures:
    async def converse(user: int) -> list[Reply]:
        await asyncio.sleep(workload.TOKENS * workload.PAUSE_S * user / users)
        return [await read_reply(system, user) for _ in range(turns)]

    async with asyncio.timeout(RUN_S_MAX), import_module(f"{__package__}.{SYSTEMS[name]}").started(name, users) as system:
        await read_reply(system, 0)
        before = cpu_ms(system)
        replies = [reply for own in await asyncio.gather(*map(converse, range(users))) for reply in own]
        used = {figure: (after - before[figure]) / len(replies) for figure, after in cpu_ms(system).items()}
    return {"cpu_ms": sum(used.values()), **used, **timing(replies)}


def is_provider_ready() -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", workload.PORT)) == 0


def main() -> None:
    parser = argparse.ArgumentParser(__package__, description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", default=",".join(SYSTEMS), help="comma-separated (default: %(default)s)")
    parser.add_argument("--users", type=int, default=30)
    parser.add_argument("--turns", type=int, default=2, help="replies for each user (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--tls", action="store_true", help="reach the provider over TLS")
    given = parser.parse_args()
    systems = given.systems.split(",")
    if unknown := set(systems) - SYSTEMS.keys():
        parser.error(f"unknown name {min(unknown)!r}")
    if not is_isolated():
        command = isolated([sys.executable, "-m", str(__package__), *sys.argv[1:]])
        os.execvp(command[0], command)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    rounds: list[dict[str, Figures]] = [{} for _ in range(given.rounds)]
    with contextlib.ExitStack() as stack:
        certificates = Path(stack.enter_context(tempfile.TemporaryDirectory())) if given.tls else None
        os.environ.update(workload.environment(certificates))
        stack.enter_context(Process([sys.executable, "-m", workload.__name__]))
        until(is_provider_ready, "the provider listens", 60)
        for index, found in enumerate(rounds):
            for name in summary.in_turn(systems, index):
                found[name] = asyncio.run(measure(name, given.users, given.turns))
                print(f"round {index + 1}, {name}: {summary.listed(found[name])}", flush=True)
    publish(users=given.users, rounds=rounds)
    titles = {figure: figure for figures in rounds[0].values() for figure in figures}
    print("", *summary.report(rounds, titles, RATIOS), sep="\n")


if __name__ == "__main__":
    main()

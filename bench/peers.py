"""The measures of `bench.sdk` on comparable systems, each with a server of its own that syncs every write.

Celery with Valkey or Redis (`pip install 'celery[redis]'`, `valkey-server` or `redis-server` on the PATH, `appendfsync always`);
procrastinate with PostgreSQL (`pip install procrastinate`, Debian's package postgresql). What is not installed is left out.
"""

from __future__ import annotations

import contextlib
import importlib.util
import os
import shutil
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Final, Protocol

from taskquorum.common.process import child_environment
from testkit.cluster import disk_directory, until
from testkit.ports import held_ports
from testkit.postgres import Postgres, programs

Figures = dict[str, float]
WORKERS: Final = 2
ROUNDS: Final = 5


class Peer(Protocol):
    def measure(self, chain: int, fan: int, tasks: int) -> Figures:
        """The figures under the names that `bench.sdk` gives its own."""


def installed() -> dict[str, Peer]:
    """Peers that can run here, by name."""
    found: dict[str, Peer] = {}
    if importlib.util.find_spec("celery") and importlib.util.find_spec("redis") and _valkey():
        found["celery"] = Celery()
    if importlib.util.find_spec("procrastinate") and programs():
        found["procrastinate"] = Procrastinate()
    return found


def _valkey() -> str | None:
    return shutil.which("valkey-server") or shutil.which("redis-server")


def _median_ms(rounds: int, call: Callable[[], object]) -> float:
    took = []
    for _ in range(rounds):
        began = time.perf_counter()
        call()
        took.append(time.perf_counter() - began)
    return statistics.median(took) * 1_000


@contextlib.contextmanager
def _processes(commands: list[list[str]], environment: dict[str, str]) -> Iterator[None]:
    started = [
        subprocess.Popen(command, env=child_environment() | environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        for command in commands
    ]
    try:
        yield
    finally:
        for process in started:
            process.terminate()
        for process in started:
            process.wait(30)


class Celery:
    """Its own defaults, but for a server that syncs each write before it answers."""

    def measure(self, chain: int, fan: int, tasks: int) -> Figures:
        directory = disk_directory("taskquorum-valkey-")
        with held_ports(1) as [port]:
            url = f"redis://127.0.0.1:{port}/0"
            server = [str(_valkey()), "--port", str(port), "--bind", "127.0.0.1", "--dir", str(directory)]
            server += ["--appendonly", "yes", "--appendfsync", "always", "--save", ""]
            worker = [
                sys.executable,
                "-m",
                "celery",
                "-A",
                "bench.peer_celery",
                "worker",
                "-c",
                str(WORKERS),
                "--loglevel",
                "ERROR",
            ]
            os.environ["BENCH_BROKER"] = url
            try:
                with _processes([server], {}):
                    until(lambda: _listens(port), "the broker listens")
                    with _processes([worker], {"BENCH_BROKER": url}):
                        return self._measure(chain, fan, tasks)
            finally:
                shutil.rmtree(directory, ignore_errors=True)

    def _measure(self, length: int, fan: int, tasks: int) -> Figures:
        from celery import chain, chord, group

        from bench.peer_celery import empty

        empty.delay().get(timeout=60)

        # Made anew each time: a signature that ran keeps its results, and would answer at once.
        def steps() -> object:
            return chain(*(empty.si() for _ in range(length))).apply_async().get(timeout=60)

        def fanned() -> object:
            return chain(empty.si(), chord(group(empty.si() for _ in range(fan)), empty.si())).apply_async().get(timeout=60)

        figures = {
            "submit_ms": _median_ms(100, empty.delay),
            "round_trip_ms": _median_ms(50, lambda: empty.delay().get(timeout=30)),
            "chain_step_ms": _median_ms(ROUNDS, steps) / length,
            "fan_out_ms": _median_ms(ROUNDS, fanned),
        }
        began = time.perf_counter()
        group(empty.si() for _ in range(tasks)).apply_async().get(timeout=300)
        return figures | {"tasks_per_s": tasks / (time.perf_counter() - began)}


class Procrastinate:
    """It keeps no results: only its throughput compares."""

    def measure(self, chain: int, fan: int, tasks: int) -> Figures:
        with Postgres() as server:
            os.environ["BENCH_DSN"] = server.dsn
            from bench import peer_procrastinate

            submit_ms, per_s = peer_procrastinate.measure(tasks, WORKERS)
        return {"submit_ms": submit_ms, "tasks_per_s": per_s}


def _listens(port: int) -> bool:
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 1):
        return True
    return False

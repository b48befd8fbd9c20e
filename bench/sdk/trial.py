"""Runs one system once: starts its servers, its client and its workers, takes the measurements, and stops everything."""

from __future__ import annotations

import contextlib
import json
import select
import subprocess
import sys
import tempfile
import time
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Final

from bench import processes
from bench.sdk.client import BATCH, WORKERS, Figures
from bench.sdk.summary import sustained
from bench.sdk.systems import Servers, System
from taskquorum.common.process import child_environment, end_with_parent
from tests.support.process import Process, stop_all

MEASUREMENTS: Final = ("round_trip", "graphs", "throughput")
RESPONSE_S: Final = 120.0
"""Time that the client may take for a request, beyond the duration of the load that it was asked for."""
RETENTION_START_S: Final = 45
"""The longest wait until a system starts to delete tasks."""


class Client:
    """The client process of one system (see `bench.sdk.client`)."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process
        self.pid = process.pid

    def ask(self, name: str, **arguments: float) -> Figures:
        assert self._process.stdin is not None and self._process.stdout is not None
        print(json.dumps([name, arguments]), file=self._process.stdin, flush=True)
        limit_s = RESPONSE_S + arguments.get("seconds", 0)
        if not select.select([self._process.stdout], [], [], limit_s)[0]:
            raise TimeoutError(f"the client did not finish `{name}` within {limit_s:g} s")
        if not (line := self._process.stdout.readline()):
            raise RuntimeError(f"the client exited during `{name}`")
        return dict(json.loads(line))


def run(system: System, only: Collection[str], seconds: float, stored: int) -> tuple[Figures, Figures]:
    """Returns the figures of one run, and the µs per task that each of the servers' threads took."""
    figures: Figures = {}
    threads: Figures = {}
    stored *= system.stored_factor
    with system.start(seconds) as servers, started(system, servers.address, stored) as (client, workers):
        # This load is not measured. It ends when the workers are running.
        client.ask("load", seconds=10, tasks=BATCH)
        for name in ("round_trip", "graphs"):
            if name in only:
                figures |= client.ask(name)
        if "throughput" in only:
            _fill(client, stored, system.fill_s_max)
            more, threads = _throughput(servers, client, workers, seconds)
            figures |= more
    return figures, threads


@contextlib.contextmanager
def started(system: System, address: str, stored: int) -> Iterator[tuple[Client, list[int]]]:
    """Starts the client and the workers of running servers, and yields the client and the workers' process ids."""
    program = [sys.executable, "-m", f"bench.sdk.{system.module}"]
    with contextlib.ExitStack() as stack:
        log = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "workers.log"
        process = subprocess.Popen(
            [*program, "client", address, str(stored)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=child_environment(),
            preexec_fn=end_with_parent,
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        client = Client(process)
        # The client responds once it has created the streams or tables that the workers need.
        client.ask("counters")
        workers = [Process([*program, "worker", address], log) for _ in range(WORKERS)]
        stack.callback(stop_all, workers, 5.0)
        for worker in workers:
            worker.start()
        try:
            yield client, [worker.pid for worker in workers]
            if not all(worker.alive for worker in workers):
                raise RuntimeError("a worker exited during the run")
        except (TimeoutError, RuntimeError) as error:
            error.add_note(f"The workers' log ends with:\n{workers[0].log_tail()}")
            raise


def _fill(client: Client, stored: int, seconds_max: float) -> None:
    """Runs more tasks than the system keeps, and waits until it has started to delete them."""
    before = client.ask("counters")["stored"]
    tasks = client.ask("load", seconds=seconds_max, tasks=max(stored - before, 0) + 2 * BATCH)["tasks"]
    for _ in range(RETENTION_START_S * 4):
        if client.ask("counters")["stored"] <= before + tasks - BATCH:
            return
        time.sleep(0.25)
    raise TimeoutError(f"the system deleted no finished task within {RETENTION_START_S} s")


def _throughput(servers: Servers, client: Client, workers: Sequence[int], seconds: float) -> tuple[Figures, Figures]:
    groups = {"server": servers.pids, "worker": workers, "client": [client.pid]}

    def cpu_s() -> Figures:
        return {f"{name}_cpu_s": processes.cpu_seconds(pids) for name, pids in groups.items()}

    before = client.ask("counters") | cpu_s()
    threads = processes.ThreadTimes(servers.pids)
    load = client.ask("load", seconds=seconds)
    threads_us = {name: used_s / load["tasks"] * 1e6 for name, used_s in threads.used().items()}
    after = cpu_s() | client.ask("counters")
    memory = processes.memory(servers.pids)
    figures = sustained(load["tasks"], load["seconds"], before, after)
    return figures | {"server_rss_mb": memory.rss_mb, "server_pss_mb": memory.pss_mb}, threads_us

"""Measures how soon `taskquorum dev` can complete a task: `python -m bench.first_start [--runs N]`.

The command is started with its defaults and with `--nodes 1`, on free ports and in an empty directory. One task is submitted
through the SDK as soon as the address is printed. All times are measured from the start of the command. The exit code is 1 if a
median misses its target.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import re
import statistics
import sys
import time
from collections.abc import Sequence
from typing import Final, NamedTuple

import psutil

from taskquorum import AsyncClient, Task
from taskquorum.common.process import child_environment
from tests.support.ports import held_ports

FIRST_TASK_S_MAX: Final = 3.0
NODE_MB_MAX: Final = 120.0
RUN_S: Final = 90.0
"""Timeout for starting or stopping the command."""


class Start(NamedTuple):
    """The figures of one start."""

    first_line_s: float
    ready_s: float
    first_task_s: float
    cpu_s: float
    """CPU time of all processes until the first task finishes. Unlike wall time, it is comparable on a busy machine."""
    node_mb: float
    """Resident memory of the largest node after the first task, in MB (10^6 bytes)."""


async def measure(arguments: Sequence[str]) -> Start:
    """Starts `taskquorum dev` with these arguments, completes one task and stops it."""
    with held_ports(1) as ports:
        command = [sys.executable, "-m", "taskquorum", "dev", "--http-port", str(ports[0]), *arguments]
    started = time.monotonic()
    dev = await asyncio.create_subprocess_exec(
        *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT, env=child_environment()
    )
    try:
        return await asyncio.wait_for(_first_task(dev, started), RUN_S)
    finally:
        with contextlib.suppress(ProcessLookupError):
            dev.terminate()
        await asyncio.wait_for(dev.communicate(), RUN_S)


async def _first_task(dev: asyncio.subprocess.Process, started: float) -> Start:
    assert dev.stdout is not None
    printed = await dev.stdout.readline()
    first_line_s = time.monotonic() - started
    while not (server := re.search(rb"--server (http://\S+)", printed)):
        if dev.stdout.at_eof():
            raise RuntimeError(f"taskquorum dev exited before it printed its address:\n{printed.decode()}")
        printed += await dev.stdout.readline()
    ready_s = time.monotonic() - started
    async with AsyncClient(server[1].decode()) as client:
        state = await client.submit(Task("echo", {"hello": "world"}), wait=True)
        first_task_s = time.monotonic() - started
    if state.result != {"hello": "world"}:
        raise RuntimeError(f"the echo task did not return its input: {state}")
    parent = psutil.Process(dev.pid)
    processes = [parent, *parent.children(recursive=True)]
    cpu_s = sum(sum(process.cpu_times()[:2]) for process in processes)
    node_bytes = max(process.memory_info().rss for process in processes if "serve" in process.cmdline())
    return Start(first_line_s, ready_s, first_task_s, cpu_s, node_bytes / 1e6)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, default=5, help="number of times to start each command")
    runs = parser.parse_args().runs
    if runs < 1:
        parser.error("--runs must be at least 1")
    print(f"medians of {runs} starts; targets: first task {FIRST_TASK_S_MAX:g} s, node {NODE_MB_MAX:g} MB")
    if sys.dont_write_bytecode:
        print("PYTHONDONTWRITEBYTECODE is set: in a checkout, every process compiles its sources at each start")
    missed = False
    for arguments in ([], ["--nodes", "1"]):
        starts = [asyncio.run(measure(arguments)) for _ in range(runs)]
        median = Start(*map(statistics.median, zip(*starts, strict=True)))
        print(
            f"{' '.join(['dev', *arguments]):14} first line {median.first_line_s:.2f} s, ready {median.ready_s:.2f} s, "
            f"first task {median.first_task_s:.2f} s (slowest {max(start.first_task_s for start in starts):.2f} s), "
            f"CPU {median.cpu_s:.2f} s, node {median.node_mb:.0f} MB"
        )
        missed |= median.first_task_s > FIRST_TASK_S_MAX or median.node_mb > NODE_MB_MAX
    return int(missed)


if __name__ == "__main__":
    sys.exit(main())

"""The loads that one client puts on each system."""

from __future__ import annotations

import asyncio
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, Protocol

from bench import processes
from bench.sdk.client import Figures
from bench.sdk.durable.programs import TOKENS_PER_S, since_ms


class Runs(Protocol):
    """A client's connection to one system."""

    servers: list[int]
    workers: list[int]
    styles: tuple[str, ...]
    """The suffixes of the programs' variants. The best variant counts."""

    async def run(self, program: str, count: int) -> Any: ...
    async def start(self, program: str, count: int) -> str: ...
    async def signal(self, run: str, value: float) -> None: ...
    async def result(self, run: str) -> Any: ...
    def follow(self, run: str) -> AsyncIterator[str]: ...


def _meter(system: Runs) -> Callable[[str, int], Figures]:
    def read() -> Figures:
        cpu = processes.cpu_seconds
        return {"server": cpu(system.servers), "worker": cpu(system.workers), "client": time.process_time()}

    before = read()
    return lambda unit, count: {f"{unit}_{name}_us": (now - before[name]) / count * 1e6 for name, now in read().items()}


async def _rate(system: Runs, unit: str, program: str, lanes: int, count: int, seconds: float) -> Figures:
    """Keeps `lanes` runs of `count` steps in flight, and starts no new one after `seconds`."""
    used, began, done = _meter(system), time.monotonic(), 0

    async def lane() -> None:
        nonlocal done
        while time.monotonic() - began < seconds:
            assert await system.run(program, count) == count
            done += count

    await asyncio.gather(*(lane() for _ in range(lanes)))
    return {f"{unit}s_per_s": done / (time.monotonic() - began), **used(unit, done)}


async def steps(system: Runs, seconds: float) -> Figures:
    found = [await _rate(system, "step", f"steps{style}", 200, 10, seconds) for style in system.styles]
    return max(found, key=lambda one: one["steps_per_s"])


async def turns(system: Runs, seconds: float) -> Figures:
    found = [await _rate(system, "turn", f"turns{style}", 4, 400, seconds) for style in system.styles]
    return max(found, key=lambda one: one["turns_per_s"])


async def latency(system: Runs, seconds: float) -> Figures:
    return {"step_ms": min([statistics.median(await system.run(f"timed{style}", 500)) for style in system.styles])}


async def signals(system: Runs, seconds: float) -> Figures:
    """Measures the time from sending a signal to the next instruction, in runs that only wait and in runs with a long step."""
    runs = [await system.start("wait", number % 2) for number in range(30)]
    await asyncio.sleep(min(seconds, 3))
    took = []
    for run in runs:
        await system.signal(run, time.monotonic())
        took.append(await system.result(run))
        await asyncio.sleep(0.02)
    return {"signal_waiting_ms": statistics.median(took[::2]), "signal_working_ms": statistics.median(took[1::2])}


async def streams(system: Runs, seconds: float) -> Figures:
    """Runs 50 streams with one reader each. `token_us` is the CPU time of all processes, including that of making the tokens."""
    used, count = _meter(system), int(seconds * TOKENS_PER_S)

    async def read(number: int) -> list[float]:
        await asyncio.sleep(number / 50)
        run = await system.start("stream", count)
        delays = [since_ms(float(token)) async for text in system.follow(run) for token in text.split()]
        assert len(delays) == count
        return delays

    delays = await asyncio.gather(*map(read, range(50)))
    figures = used("token", 50 * count)
    return figures | {
        "token_us": sum(figures.values()),
        "first_token_ms": statistics.median(one[0] for one in delays),
        "token_ms": statistics.median(delay for one in delays for delay in one),
    }


WORKLOADS: Final[dict[str, Callable[[Runs, float], Awaitable[Figures]]]] = {
    one.__name__: one for one in (latency, signals, streams, steps, turns)
}

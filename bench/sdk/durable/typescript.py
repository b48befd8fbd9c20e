"""Compares one TypeScript agent with one Python agent, in turn. It needs Node.js 26 or newer on the PATH."""

from __future__ import annotations

import asyncio
import statistics
import tempfile
from pathlib import Path
from typing import Final

from bench.sdk.durable import on_taskquorum, workloads

ROUNDS: Final = 3
SECONDS: Final = 5
PROGRAMS: Final = {"python": [], "typescript": ["node", str(Path(__file__).with_name("agent.mts"))]}


async def measure(name: str) -> float:
    with tempfile.TemporaryDirectory() as directory:
        async with on_taskquorum.started(Path(directory), {}, PROGRAMS[name], 1) as system:
            await workloads.steps(system, 2)  # This warms up the compiler of Node.js.
            figures = await workloads.steps(system, SECONDS)
    print(name, ", ".join(f"{figure} {value:,.0f}" for figure, value in figures.items()), flush=True)
    return figures["steps_per_s"]


async def main() -> None:
    ratios = []
    for number in range(ROUNDS):
        rates = {name: await measure(name) for name in sorted(PROGRAMS, reverse=bool(number % 2))}
        ratios.append(rates["typescript"] / rates["python"])
    print(f"steps a second, relative to Python: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    asyncio.run(main())

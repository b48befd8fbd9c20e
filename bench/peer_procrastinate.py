"""The procrastinate application that `bench.peers` measures; its server's DSN is in BENCH_DSN."""

import asyncio
import os
import subprocess
import sys
import time

from procrastinate import App, PsycopgConnector

from taskquorum.common.process import child_environment

BATCH = 1_000
CONCURRENCY = 100
app = App(connector=PsycopgConnector(conninfo=os.environ["BENCH_DSN"]))


@app.task(name="empty")
async def empty() -> int:
    return 1


async def _fill(tasks: int) -> float:
    """Makes the tables, submits the tasks, and tells the median of single submits in ms."""
    async with app.open_async():
        await app.schema_manager.apply_schema_async()
        took = []
        for _ in range(100):
            began = time.perf_counter()
            await empty.defer_async()
            took.append(time.perf_counter() - began)
        for _ in range(0, tasks, BATCH):
            await empty.batch_defer_async(*({} for _ in range(BATCH)))
    return sorted(took)[50] * 1_000


async def _work() -> None:
    """Does what is there and ends."""
    async with app.open_async():
        await app.run_worker_async(wait=False, concurrency=CONCURRENCY, install_signal_handlers=False)


def measure(tasks: int, workers: int) -> tuple[float, float]:
    """Milliseconds of one submit, and tasks a second by so many workers, their start taken off as that of an idle one."""
    submit_ms = asyncio.run(_fill(tasks))
    command = [sys.executable, "-m", "bench.peer_procrastinate"]

    def run() -> float:
        began = time.perf_counter()
        for process in [subprocess.Popen(command, env=child_environment()) for _ in range(workers)]:
            process.wait(600)
        return time.perf_counter() - began

    busy, idle = run(), run()
    return submit_ms, tasks / max(0.001, busy - idle)


if __name__ == "__main__":
    asyncio.run(_work())

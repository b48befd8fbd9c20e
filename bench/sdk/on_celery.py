"""The client and the worker for Celery, with Redis as its broker and its result store."""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

import redis
from celery import Celery, chain, chord, group, signals

from bench.sdk.client import CHAIN, FAN, GRAPH_RUNS, SLOTS, Figures, Queue, main, median_ms, tune_collector

EXPIRY_S: Final = 5
"""Redis deletes results by age, not by count."""

app = Celery("bench")
app.conf.update(task_acks_late=True, worker_prefetch_multiplier=SLOTS, result_expires=EXPIRY_S)
signals.worker_ready.connect(lambda **_: tune_collector(), weak=False)


@app.task(name="empty")
def empty() -> int:
    return 1


async def _outcome(signature: Callable[[], Any]) -> Any:
    """Runs a new signature, because one that has already run keeps its results and would return at once.

    Celery's client blocks and its results are not thread-safe, so the lanes take turns between submitting and waiting.
    """
    result = signature().apply_async()
    await asyncio.sleep(0)
    return result.get(timeout=60)


class CeleryOnRedis(Queue):
    def __init__(self, url: str) -> None:
        self._results = redis.Redis.from_url(f"{url}/1")

    async def run(self, count: int) -> None:
        if count == 1:
            assert await _outcome(empty.si) == 1
        else:
            assert await _outcome(lambda: group(empty.si() for _ in range(count))) == [1] * count

    async def counters(self) -> Figures:
        return {"stored": self._results.dbsize()}

    async def graphs(self) -> Figures:
        def steps() -> Any:
            return chain(*(empty.si() for _ in range(CHAIN)))

        def fan() -> Any:
            return chain(empty.si(), chord(group(empty.si() for _ in range(FAN)), empty.si()))

        return {
            "chain_step_ms": await median_ms(GRAPH_RUNS, lambda: _outcome(steps)) / CHAIN,
            "fan_out_ms": await median_ms(GRAPH_RUNS, lambda: _outcome(fan)),
        }


@contextlib.asynccontextmanager
async def connect(url: str, stored: int) -> AsyncIterator[Queue]:
    app.conf.update(broker_url=f"{url}/0", result_backend=f"{url}/1")
    yield CeleryOnRedis(url)


def work(url: str) -> None:
    """Runs the prefetched tasks one after the other, and so spends nothing on a pool, which trivial tasks do not need."""
    app.conf.update(broker_url=f"{url}/0", result_backend=f"{url}/1")
    options = ["--without-gossip", "--without-mingle", "--without-heartbeat", "--hostname", f"worker-{os.getpid()}"]
    app.worker_main(["worker", "--pool", "solo", "--concurrency", "1", *options])


if __name__ == "__main__":
    main(connect, work)

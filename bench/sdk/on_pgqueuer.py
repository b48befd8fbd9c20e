"""The client and the worker for PgQueuer. It stores no results, only three log rows for each job, which the client deletes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from datetime import timedelta
from typing import Final

import asyncpg
import uvloop
from pgqueuer import AsyncpgPoolDriver, Job, Queries, QueueManager

from bench.sdk.client import LANES, SLOTS, Figures, Queue, main, tune_collector

LOG_ROWS_PER_JOB: Final = 3
POLL_S: Final = 0.01
DELETE_EVERY_S: Final = 0.5


class PgQueuer(Queue):
    def __init__(self, pool: asyncpg.Pool) -> None:
        self._pool = pool
        self.queries = Queries(AsyncpgPoolDriver(pool))

    async def run(self, count: int) -> None:
        ids = await self.queries.enqueue(["empty"] * count, [None] * count, [0] * count)
        # A job leaves the table when it has finished. Polling for that is cheaper than PgQueuer's CompletionWatcher, which reads
        # the status of every waiting job from the log. Jobs finish roughly in order, so most polls ask only for the last one.
        for waited in (ids[-1:], ids):
            while await self._pool.fetchval("SELECT EXISTS (SELECT FROM pgqueuer WHERE id = ANY($1))", waited):
                await asyncio.sleep(POLL_S)

    async def counters(self) -> Figures:
        return {"stored": await self._pool.fetchval("SELECT count(*) FROM pgqueuer_log WHERE status = 'successful'")}

    async def delete_old(self, stored: int) -> None:
        deleted = 0
        while True:
            await asyncio.sleep(DELETE_EVERY_S)
            newest = await self._pool.fetchval("SELECT coalesce(max(id), 0) FROM pgqueuer_log")
            if (last := newest - LOG_ROWS_PER_JOB * stored) > deleted:
                await self._pool.execute("DELETE FROM pgqueuer_log WHERE id > $1 AND id <= $2", deleted, last)
                deleted = last


async def _keep_session(connection: asyncpg.Connection) -> None:
    """Replaces the query with which asyncpg resets a connection each time that it returns to the pool."""


@contextlib.asynccontextmanager
async def connect(dsn: str, stored: int) -> AsyncIterator[Queue]:
    async with asyncpg.create_pool(dsn, min_size=LANES + 1, max_size=LANES + 1, reset=_keep_session) as pool:
        queue = PgQueuer(pool)
        await queue.queries.install()
        await queue.queries.optimize_autovacuum()
        standbys = await pool.fetchval("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")
        assert standbys == 2, f"expected two standbys in the quorum, got {standbys}"
        async with asyncio.TaskGroup() as group:
            deleting = group.create_task(queue.delete_old(stored))
            yield queue
            deleting.cancel()


async def _work(dsn: str) -> None:
    async with asyncpg.create_pool(dsn, min_size=3, max_size=3, reset=_keep_session) as pool:
        manager = QueueManager(Queries(AsyncpgPoolDriver(pool)))

        @manager.entrypoint("empty")
        async def empty(job: Job) -> None:
            pass

        tune_collector()
        # Half of the slots is the largest batch that PgQueuer allows.
        await manager.run(batch_size=SLOTS // 2, max_concurrent_tasks=SLOTS, log_aggregation_interval=timedelta(0))


if __name__ == "__main__":
    main(connect, lambda dsn: uvloop.run(_work(dsn)))

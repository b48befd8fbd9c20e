"""The loop of the mirror: one writer for each of the four tables, and what ends or restarts them.

What always holds: each batch is read after the one before it was written, so a task's row never goes back for good; after any
failure all four resume from the position in the database.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Sequence
from contextlib import aclosing
from typing import Final
from uuid import UUID

import asyncpg

from taskquorum.client.transport import Link
from taskquorum.errors import GoneError
from taskquorum_server.mirror.schema import MirrorError
from taskquorum_server.mirror.source import Source
from taskquorum_server.mirror.steps import DueTask, StepPage
from taskquorum_server.mirror.writer import Place, Writer

LOG = logging.getLogger("taskquorum.mirror")

NODES_INTERVAL_S: Final = 2.0
RETRY_S: Final = 1.0
"""Pause before the database is tried again."""
BATCH_INTERVAL_S: Final = 0.1
"""A batch begins so long after the one before: a transaction for each single change costs the machine more than its rows do."""
STEPS_INTERVAL_S: Final = 1.0
"""A task's steps are read at most once in this time: each read is a request to a node."""
STEPS_TASKS_MAX: Final = 16
"""Tasks whose steps are read at once and written in one transaction; a page of each, 8 MiB or so at most, is in memory."""
DEFAULT_TENANT: Final = "default"

TRANSIENT_ERRORS: Final = (
    OSError,
    TimeoutError,
    asyncpg.InterfaceError,
    asyncpg.PostgresConnectionError,
    asyncpg.OperatorInterventionError,
    asyncpg.InsufficientResourcesError,
    asyncpg.TransactionRollbackError,
)
"""What a database recovers from: it is down, starts, ends sessions, is full. Anything else ends the mirror."""


async def keep_current(dsn: str, servers: str | list[str], place: Place, tenants: Sequence[str] = ()) -> None:
    """Keeps the database current until it is cancelled, and `place` with it. `tenants` are listed beside those that the cluster
    names.

    Raises MirrorError, ProblemError or ValueError for what only an operator can put right.
    """
    link = Link(servers)
    try:
        while True:
            try:
                writer = await Writer.open(dsn, place)
                try:
                    await _write(writer, Source(link), tenants)
                finally:
                    writer.close()
            except asyncpg.ClientConfigurationError:
                raise  # An invalid DSN; it is an InterfaceError too.
            except TRANSIENT_ERRORS as error:
                LOG.warning("database unavailable, retrying in %g s: %s", RETRY_S, str(error) or type(error).__name__)
                await asyncio.sleep(RETRY_S)
            except asyncpg.PostgresError as error:
                raise MirrorError(f"database error: {error}") from error
    finally:
        await link.close()


async def _write(writer: Writer, source: Source, tenants: Sequence[str]) -> None:
    """Runs until one of the four fails, and raises what it failed with."""
    cluster_id = await _cluster_id(source)
    await writer.resume(cluster_id)
    LOG.info(
        "mirroring cluster %s from log index %d and revision %d on",
        cluster_id,
        writer.place.log_index,
        writer.place.revision or 0,
    )
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(_write_log(writer, source))
            group.create_task(_write_tasks(writer, source, tenants))
            group.create_task(_write_steps(writer, source))
            group.create_task(_write_nodes(writer, source, cluster_id))
    except BaseExceptionGroup as failed:
        # The first is the cause; the others met the same broken session.
        raise failed.exceptions[0] from failed


async def _cluster_id(source: Source) -> str:
    while (cluster_id := (await source.view()).cluster_id) is None:
        await asyncio.sleep(NODES_INTERVAL_S)
    return cluster_id


async def _write_log(writer: Writer, source: Source) -> None:
    while True:
        try:
            async with aclosing(source.entries(writer.place.log_index + 1)) as batches:
                async for rows in batches:
                    started_s = time.monotonic()
                    await writer.add_entries(rows)
                    await asyncio.sleep(started_s + BATCH_INTERVAL_S - time.monotonic())
        except GoneError as error:
            await writer.skip_entries(int(error.extra["oldest"]))


async def _write_tasks(writer: Writer, source: Source, tenants: Sequence[str]) -> None:
    if writer.place.revision is None:
        await _restart_listing(writer, source, tenants)
    await writer.add_tenants(tenants)
    while True:
        try:
            await _follow_tasks(writer, source)
        except GoneError:
            await _restart_listing(writer, source, tenants)


async def _restart_listing(writer: Writer, source: Source, tenants: Sequence[str]) -> None:
    known = [DEFAULT_TENANT, *tenants, *await source.tenants()]
    newest = (await source.page(DEFAULT_TENANT, None)).revision
    await writer.restart_listing(known, newest)


async def _follow_tasks(writer: Writer, source: Source) -> None:
    """Follows the changes, and reads the lists that are still due in between.

    Changes continue meanwhile: listing many tasks takes longer than the cluster retains changes. A page is read after the last
    change was written, and a change in flight is sent again if the page was newer.
    """
    changes = source.changes((writer.place.revision or 0) + 1)
    next_changes = asyncio.ensure_future(anext(changes))
    try:
        while True:
            if writer.unlisted:
                tenant, cursor = next(iter(writer.unlisted.items()))
                page = await source.page(tenant, cursor)
                await writer.put_page(tenant, page.items, page.next_cursor)
            else:
                await asyncio.wait({next_changes})
            if next_changes.done():
                started_s = time.monotonic()
                await writer.put_tasks(*next_changes.result())
                if not writer.unlisted:
                    await asyncio.sleep(started_s + BATCH_INTERVAL_S - time.monotonic())
                next_changes = asyncio.ensure_future(anext(changes))
    finally:
        next_changes.cancel()
        await asyncio.gather(next_changes, return_exceptions=True)
        await changes.aclose()


async def _write_steps(writer: Writer, source: Source) -> None:
    """Apart from the tasks, whose rows would otherwise wait for megabytes of results. Each pass takes every due task once."""
    while True:
        started_s = time.monotonic()
        after_id: UUID | None = None
        writer.steps_due.clear()
        while tasks := await writer.due_tasks(after_id, STEPS_TASKS_MAX):
            pages = await asyncio.gather(*(_read_steps(source, task) for task in tasks))
            await writer.put_steps(list(zip(tasks, pages, strict=True)))
            after_id = tasks[-1].id
        await asyncio.sleep(started_s + STEPS_INTERVAL_S - time.monotonic())
        await writer.steps_due.wait()


async def _read_steps(source: Source, task: DueTask) -> StepPage | None:
    """The page after the task's newest row, or the first one if steps were deleted since that was read."""
    page = await source.steps(str(task.id), task.number)
    if page is None or task.is_continued_by(page):
        return page
    return await source.steps(str(task.id), 0)


async def _write_nodes(writer: Writer, source: Source, cluster_id: str) -> None:
    while True:
        view = await source.view()
        if view.cluster_id not in (None, cluster_id):
            raise MirrorError(f"the servers belong to cluster {view.cluster_id} now, and the database mirrors {cluster_id}")
        if view.nodes:
            await writer.put_nodes(view.nodes)
        await asyncio.sleep(NODES_INTERVAL_S)

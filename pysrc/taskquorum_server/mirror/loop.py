"""The mirror's main loop, which runs one writer each for the log, tasks, steps and nodes, and restarts them after failures.

A batch is only read after the previous one has been written, so newer data is never overwritten with older data. After any
failure, all four writers resume from the position stored in the database.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Sequence
from contextlib import aclosing
from typing import Final
from uuid import UUID

import asyncpg

from taskquorum.client.transport import Link
from taskquorum.errors import GoneError
from taskquorum_server.mirror.session import POOLER_ADVICE, MirrorError
from taskquorum_server.mirror.source import ClusterView, Source
from taskquorum_server.mirror.steps import DueTask, StepPage
from taskquorum_server.mirror.writer import Place, Writer

LOG = logging.getLogger("taskquorum.mirror")

NODES_INTERVAL_S: Final = 2.0
VIEW_S: Final = 10.0
"""If no server has sent its view after this long, the status of the nodes becomes `unknown`."""
RETRY_S: Final = 1.0
"""Delay before reconnecting to the database."""
BATCH_INTERVAL_S: Final = 0.1
"""Minimum interval between batches. With one transaction per change, the transactions would cost more than the rows."""
STEPS_INTERVAL_S: Final = 1.0
"""Minimum interval between two reads of a task's steps, because each read is a request to a node."""
STEPS_TASKS_MAX: Final = 16
"""Number of tasks whose steps are read together and written in one transaction. Each holds up to about 8 MiB in memory."""
UNREACHED_MAX: Final = 100
"""Number of views of the cluster that are kept until the mirror has caught up with them."""
DEFAULT_TENANT: Final = "default"

TRANSIENT_ERRORS: Final = (
    OSError,
    TimeoutError,
    asyncpg.InterfaceError,
    asyncpg.PostgresConnectionError,
    asyncpg.OperatorInterventionError,
    asyncpg.InsufficientResourcesError,
    asyncpg.TransactionRollbackError,
    asyncpg.LockNotAvailableError,
    asyncpg.IdleInTransactionSessionTimeoutError,
    asyncpg.ReadOnlySQLTransactionError,
    asyncpg.TargetServerAttributeNotMatched,
)
"""Errors that the mirror retries: the database is down, starting, full, closing sessions, or read-only during a failover. Any
other error stops the mirror.
"""


async def keep_current(
    dsn: str, servers: str | list[str], place: Place, tenants: Sequence[str] = (), *, standard_tables: bool = False
) -> None:
    """Keeps the database and `place` up to date until cancelled. `tenants` are mirrored in addition to those the cluster lists.

    With `standard_tables`, the standard tables are created or adopted.

    Raises MirrorError, ProblemError or ValueError for failures that need an operator.
    """
    link = Link(servers, blob_member="$blob")
    try:
        while True:
            try:
                writer = await Writer.open(dsn, place, standard_tables=standard_tables)
                try:
                    await _write(writer, Source(link), tenants)
                finally:
                    writer.close()
            except TRANSIENT_ERRORS as error:
                LOG.warning("database unavailable, retrying in %g s: %s", RETRY_S, str(error) or type(error).__name__)
                await asyncio.sleep(RETRY_S)
            except (asyncpg.InvalidSQLStatementNameError, asyncpg.DuplicatePreparedStatementError) as error:
                raise MirrorError(f"a pooler has moved the mirror to another session ({error}). {POOLER_ADVICE}") from error
            except asyncpg.PostgresError as error:
                raise MirrorError(
                    f"database error: {error}. Correct the cause and restart the mirror, which resumes where it stopped."
                ) from error
    finally:
        await link.close()


async def _write(writer: Writer, source: Source, tenants: Sequence[str]) -> None:
    """Runs the four writers until one of them fails, and raises its exception."""
    cluster_id = await _cluster_id(writer, source)
    await writer.resume(cluster_id)
    LOG.info(
        "mirroring cluster %s, starting from log index %d and revision %d",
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
        # Raise the first exception. The others are consequences of the same broken session.
        raise failed.exceptions[0] from failed


async def _cluster_id(writer: Writer, source: Source) -> str:
    while (cluster_id := (await _view(writer, source)).cluster_id) is None:
        await asyncio.sleep(NODES_INTERVAL_S)
    return cluster_id


async def _view(writer: Writer, source: Source) -> ClusterView:
    """Waits for a server's view of the cluster. Marks the nodes as `unknown` if the view is late or not current."""
    viewing = asyncio.ensure_future(source.view())
    try:
        await asyncio.wait({viewing}, timeout=VIEW_S)
        if not (viewing.done() and viewing.result().is_current):
            await writer.doubt_nodes()
        return await viewing
    finally:
        viewing.cancel()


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
    await writer.add_tenants([*tenants, *await source.tenants()])
    while True:
        try:
            await _follow_tasks(writer, source)
        except GoneError:
            await _restart_listing(writer, source, tenants)


async def _restart_listing(writer: Writer, source: Source, tenants: Sequence[str]) -> None:
    # Read the revision first, so that a tenant that is too new for the list appears in the stream of changes.
    newest = (await source.page(DEFAULT_TENANT, None)).revision
    known = [DEFAULT_TENANT, *tenants, *await source.tenants()]
    await writer.restart_listing(known, newest)


async def _follow_tasks(writer: Writer, source: Source) -> None:
    """Mirrors the stream of task changes. Between its batches, it also copies existing tasks page by page for tenants that need a
    full listing.

    The two are interleaved because a long listing can outlast the time for which the cluster retains changes. A page is only read
    after the latest change was written. If a change then overwrites a row from a newer page, a later change corrects that row.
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
    """Repeatedly mirrors the steps of all tasks whose steps may have changed.

    It runs separately from the other writers, so that large step results do not delay updates to the `tasks` table.
    """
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
    """Reads the next page of a task's steps that have not been mirrored yet.

    If the task has since discarded the steps that were mirrored, it reads from the first step again.
    """
    page = await source.steps(str(task.id), task.number)
    if page is None or task.is_continued_by(page):
        return page
    return await source.steps(str(task.id), 0)


async def _write_nodes(writer: Writer, source: Source, cluster_id: str) -> None:
    """Repeatedly mirrors the nodes, and records the newest moment up to which the tasks and the log are complete."""
    unreached: deque[ClusterView] = deque()
    while True:
        view = await _view(writer, source)
        if view.cluster_id not in (None, cluster_id):
            raise MirrorError(
                f"the servers now belong to cluster {view.cluster_id}, but the database mirrors cluster {cluster_id}. "
                "Check the server addresses, or give the new cluster its own database or schema."
            )
        if view.is_current and view.nodes:
            await writer.put_nodes(view.nodes)
        if view.is_current and len(unreached) < UNREACHED_MAX:
            unreached.append(view)
        checked_at = None
        while unreached and _has_reached(writer, unreached[0]):
            checked_at = unreached.popleft().observed_at
        if checked_at is not None:
            await writer.put_checked_at(checked_at)
        await asyncio.sleep(NODES_INTERVAL_S)


def _has_reached(writer: Writer, view: ClusterView) -> bool:
    """Returns whether the database has everything that the cluster had when the view was taken."""
    place = writer.place
    has_tasks = place.revision is not None and place.revision >= view.revision and not writer.unlisted
    has_log = view.node_role == "observer" or place.log_index >= view.commit_index
    return has_tasks and has_log

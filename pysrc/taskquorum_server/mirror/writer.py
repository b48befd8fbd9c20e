"""Writes batches to PostgreSQL: rows and the place they reach in one transaction.

What always holds: the place in `mirror_cursor` is exactly what the tables hold, whatever was killed when; only the session that
holds the advisory lock writes, so a second mirror waits and cannot double anything. Documents go through as the JSON text that
the cluster sent.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Final, Self
from uuid import UUID

import asyncpg
import msgspec

from taskquorum_server.features.tasks.rows import ForgottenTask, LogRow, TaskRow
from taskquorum_server.mirror import steps
from taskquorum_server.mirror.numbers import quote_unstorable
from taskquorum_server.mirror.schema import MirrorError, migrate
from taskquorum_server.mirror.statements import Documents, Statement, document

LOG = logging.getLogger("taskquorum.mirror")

CONNECT_S: Final = 10.0
WRITE_S: Final = 60.0
"""Longest time for one statement; a server that does not answer is then left."""

SESSION: Final = {
    "application_name": "taskquorum mirror",
    # Rows and place are lost together or not at all, so a commit need not wait for the disk.
    "synchronous_commit": "off",
    # A mirror whose machine has failed loses its lock within half a minute.
    "tcp_keepalives_idle": "15",
    "tcp_keepalives_interval": "5",
    "tcp_keepalives_count": "3",
}

# Waiting for a lock keeps PostgreSQL from vacuuming, so it is interrupted now and then.
_WAIT: Final = "SET lock_timeout = '10s'"
_LOCK: Final = "hashtextextended('taskquorum mirror ' || current_schema(), 0)"

# Columns come as arrays: PostgreSQL then parses each document once, where a JSON text of whole rows is parsed three times.
_ADD_ENTRIES: Final = """
INSERT INTO raft_log (log_index, term, command_type, command_data, committed, "timestamp")
    SELECT log_index, term, command_type, command_data, committed, at::timestamp
    FROM unnest($1::bigint[], $2::bigint[], $3::text[], $4::jsonb[], $5::boolean[], $6::text[])
        AS entry (log_index, term, command_type, command_data, committed, at)
ON CONFLICT (log_index) DO NOTHING"""

# What changes of a task. All else is fixed with `created_at`; a forgotten task's id may be used again.
_CHANGING: Final = ("status", "assigned_agent_id", "started_at", "completed_at", "priority", "retry_count", "created_at")
_PUT: Final = (*_CHANGING, "parent_task_id", "task_type", "dependencies")


def _columns(table: str, names: tuple[str, ...]) -> str:
    return ", ".join(f"{table}.{name}" for name in names)


_PUT_TASKS: Final = f"""
INSERT INTO tasks (id, parent_task_id, task_type, task_data, status, assigned_agent_id, created_at, started_at, completed_at,
                   dependencies, priority, retry_count)
    SELECT id::uuid, parent::uuid, type, data, status, agent, created::timestamp, started::timestamp, completed::timestamp,
           dependencies::uuid[], priority, retries
    FROM unnest($1::text[], $2::text[], $3::text[], $4::jsonb[], $5::text[], $6::text[], $7::text[], $8::text[], $9::text[],
                $10::text[], $11::integer[], $12::integer[])
        AS task (id, parent, type, data, status, agent, created, started, completed, dependencies, priority, retries)
ON CONFLICT (id) DO UPDATE SET
    ({", ".join(_PUT)}) = ROW ({_columns("excluded", _PUT)}),
    task_data = CASE WHEN tasks.created_at = excluded.created_at THEN tasks.task_data ELSE excluded.task_data END
WHERE ({_columns("tasks", _CHANGING)}) IS DISTINCT FROM ({_columns("excluded", _CHANGING)})"""

_PUT_FORGOTTEN: Final = """
INSERT INTO tasks (id, parent_task_id, task_type, status, assigned_agent_id, completed_at)
    SELECT id, (last ->> 'parent_task_id')::uuid, last ->> 'task_type', last ->> 'status', last ->> 'assigned_agent_id', at
    FROM json_to_recordset($1) AS forgotten (id UUID, at TIMESTAMP, last JSON)
ON CONFLICT (id) DO UPDATE SET status = excluded.status, assigned_agent_id = excluded.assigned_agent_id,
    completed_at = coalesce(tasks.completed_at, excluded.completed_at)"""

_PUT_NODES: Final = """
INSERT INTO cluster_state SELECT * FROM json_populate_recordset(NULL::cluster_state, $1)
ON CONFLICT (node_id) DO UPDATE SET node_role = excluded.node_role, last_heartbeat = excluded.last_heartbeat,
    status = excluded.status, load_factor = excluded.load_factor, capabilities = excluded.capabilities"""
_DROP_NODES: Final = "DELETE FROM cluster_state WHERE node_id NOT IN (SELECT value ->> 'node_id' FROM json_array_elements($1))"

_ADD_GAP: Final = "INSERT INTO mirror_gap (table_name, first, last) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING"
_ADD_TENANTS: Final = "INSERT INTO mirror_tenant (tenant) SELECT unnest($1::text[]) ON CONFLICT DO NOTHING"
_SET_REVISION: Final = "UPDATE mirror_cursor SET revision = $1"
_SET_INDEX: Final = "UPDATE mirror_cursor SET log_index = $1"


@dataclass(slots=True)
class Place:
    """Position up to which the whole cluster is in the tables, as the database has it."""

    log_index: int = 0
    revision: int | None = None
    """Of the tasks; None before they were first listed."""


class Writer:
    """One session that holds the lock."""

    def __init__(self, connection: Any, place: Place) -> None:
        self._connection = connection
        self._transaction_lock = asyncio.Lock()
        self.place = place
        self.unlisted: dict[str, str | None] = {}
        """Tenants whose tasks are still to be listed, with the page that comes next."""
        self._tenants: set[str] = set()
        self.steps_due = asyncio.Event()
        """Set after each transaction that may have made a task's steps due."""

    @classmethod
    async def open(cls, dsn: str, place: Place) -> Self:
        """Connects, waits for the lock and migrates the schema. `place` is updated from the database by `resume`.

        Raises MirrorError, OSError, TimeoutError or asyncpg's errors.
        """
        connection = await asyncpg.connect(dsn, timeout=CONNECT_S, server_settings=SESSION)
        writer = cls(connection, place)
        try:
            with contextlib.suppress(
                asyncpg.PostgresError
            ):  # From PostgreSQL 14 on, if compiled in: half the time of the default compression.
                await connection.execute("SET default_toast_compression = lz4")
            await writer._lock()
            if await migrate(connection):
                LOG.info("database schema migrated")
        except BaseException:
            connection.terminate()
            raise
        return writer

    async def _lock(self) -> None:
        if await self._connection.fetchval(f"SELECT pg_try_advisory_lock({_LOCK})"):
            return
        LOG.info("another mirror holds the lock of this database: waiting until it stops")
        await self._connection.execute(_WAIT)
        while True:
            with contextlib.suppress(asyncpg.LockNotAvailableError):
                await self._connection.execute(f"SELECT pg_advisory_lock({_LOCK})")
                break
        await self._connection.execute("RESET lock_timeout")

    def close(self) -> None:
        """Releases the lock at once; what was not committed is rolled back."""
        self._connection.terminate()

    async def resume(self, cluster_id: str) -> None:
        """Reads where the tables stand. Raises MirrorError when they are another cluster's."""
        await self._connection.execute(
            "INSERT INTO mirror_cursor (cluster_id) SELECT $1 WHERE NOT EXISTS (SELECT FROM mirror_cursor)", cluster_id
        )
        found = await self._connection.fetchrow("SELECT cluster_id, log_index, revision FROM mirror_cursor")
        if found["cluster_id"] != cluster_id:
            raise MirrorError(
                f"the database mirrors cluster {found['cluster_id']}, and the servers belong to {cluster_id}: "
                "give the new cluster a database or a schema of its own, by ?search_path=NAME in the DSN"
            )
        self.place.log_index, self.place.revision = found["log_index"], found["revision"]
        tenants = await self._connection.fetch("SELECT tenant, listed, next_page FROM mirror_tenant ORDER BY tenant")
        self._tenants = {row["tenant"] for row in tenants}
        self.unlisted = {row["tenant"]: row["next_page"] for row in tenants if not row["listed"]}

    # ---- raft_log --------------------------------------------------------------------------------

    async def add_entries(self, rows: Sequence[LogRow]) -> None:
        """Adds the rows of the log that follow on the last one."""
        last = rows[-1].log_index
        marks = steps.mark_commands(rows)
        await self._commit((_ADD_ENTRIES, *_arrays(rows, LogRow.__struct_fields__)), *marks, (_SET_INDEX, last))
        if marks:
            self.steps_due.set()
        self.place.log_index = last

    async def skip_entries(self, oldest: int) -> None:
        """The log begins at `oldest` now: what lies between is recorded as a gap."""
        LOG.warning(
            "the log was compacted up to index %d before it was mirrored: raft_log has a gap from index %d on",
            oldest - 1,
            self.place.log_index + 1,
        )
        await self._commit((_ADD_GAP, "raft_log", self.place.log_index + 1, oldest - 1), (_SET_INDEX, oldest - 1))
        self.place.log_index = oldest - 1

    # ---- tasks -----------------------------------------------------------------------------------

    async def put_tasks(self, items: Iterable[TaskRow], forgotten: Iterable[ForgottenTask], revision: int) -> None:
        """Writes tasks as they are after the changes up to `revision`; of a task that stands twice the last row counts."""
        rows = {row.id: row for row in items}
        deleted = {task.id: task for task in forgotten}
        statements: list[Statement] = [(_PUT_TASKS, *_arrays(rows.values(), _TASK))] if rows else []
        if deleted:
            statements.append((_PUT_FORGOTTEN, _text(list(deleted.values()))))
        new_tenants = {row.tenant for row in rows.values()} - self._tenants
        if new_tenants:
            statements.append((_ADD_TENANTS, sorted(new_tenants)))
        await self._commit(*statements, *steps.mark_tasks(rows.values()), (_SET_REVISION, revision))
        if rows:
            self.steps_due.set()
        self.place.revision = revision
        self._tenants |= new_tenants
        self.unlisted |= dict.fromkeys(new_tenants)

    async def add_tenants(self, tenants: Iterable[str]) -> None:
        """Has tenants listed that the mirror has not met yet."""
        new_tenants = set(tenants) - self._tenants
        if new_tenants:
            await self._commit((_ADD_TENANTS, sorted(new_tenants)))
            self._tenants |= new_tenants
            self.unlisted |= dict.fromkeys(new_tenants)

    async def restart_listing(self, tenants: Iterable[str], revision: int) -> None:
        """All tasks are to be listed, and their changes followed from `revision` on."""
        known = sorted(self._tenants | set(tenants))
        gap: list[Statement] = []
        if self.place.revision is not None:
            LOG.warning(
                "changes after revision %d were compacted before they were mirrored: listing all tasks again", self.place.revision
            )
            gap = [(_ADD_GAP, "tasks", self.place.revision + 1, revision)]
        await self._commit(
            *gap,
            (_ADD_TENANTS, known),
            ("UPDATE mirror_tenant SET listed = false, next_page = NULL",),
            (_SET_REVISION, revision),
        )
        self.place.revision, self._tenants, self.unlisted = revision, set(known), dict.fromkeys(known)

    async def put_page(self, tenant: str, items: Sequence[TaskRow], next_page: str | None) -> None:
        """Writes a page of a tenant's list, after which `next_page` comes; None: that was the last."""
        listed = (
            "UPDATE mirror_tenant SET listed = $2, next_page = $3 WHERE tenant = $1",
            tenant,
            next_page is None,
            next_page,
        )
        await self._commit((_PUT_TASKS, *_arrays(items, _TASK)), *steps.mark_tasks(items), listed)
        self.steps_due.set()
        if next_page is None:
            del self.unlisted[tenant]
        else:
            self.unlisted[tenant] = next_page

    # ---- task_steps ------------------------------------------------------------------------------

    async def due_tasks(self, after_id: UUID | None, limit: int) -> list[steps.DueTask]:
        """Tasks whose steps are to be read, in the order of their ids; from the first without `after_id`."""
        async with self._transaction_lock:
            found = await self._connection.fetch(steps.SELECT_DUE, after_id, limit, timeout=WRITE_S)
        return [steps.DueTask(*row) for row in found]

    async def put_steps(self, pages: Sequence[tuple[steps.DueTask, steps.StepPage | None]]) -> None:
        """Writes a page of steps of each task; a task with further pages stays due."""
        await self._commit(*steps.put_pages(pages))
        if any(page is not None and page.next_after is not None for _, page in pages):
            self.steps_due.set()

    # ---- cluster_state ---------------------------------------------------------------------------

    async def put_nodes(self, nodes: Sequence[Any]) -> None:
        """Writes the nodes, and deletes those that have left the cluster."""
        text = _text(nodes)
        await self._commit((_PUT_NODES, text), (_DROP_NODES, text))

    # ---- all of them -----------------------------------------------------------------------------

    async def _commit(self, *statements: Statement) -> None:
        """One transaction."""
        async with self._transaction_lock:
            try:
                await self._execute(statements)
            except (asyncpg.NumericValueOutOfRangeError, asyncpg.UntranslatableCharacterError):
                await self._execute([(sql, *map(_quote_unstorable, arguments)) for sql, *arguments in statements])

    async def _execute(self, statements: Iterable[Statement]) -> None:
        async with self._connection.transaction():
            for sql, *arguments in statements:
                await self._connection.execute(sql, *arguments, timeout=WRITE_S)


_TASK: Final = TaskRow.__struct_fields__[:-2]
"""The columns of `tasks`: all but the tenant and the steps."""


def _arrays(rows: Collection[TaskRow] | Collection[LogRow], names: Sequence[str]) -> list[list[Any]]:
    """One array a column."""
    columns: list[list[Any]] = [list(map(attrgetter(name), rows)) for name in names]
    for at, name in enumerate(names):
        if name in ("task_data", "command_data"):
            columns[at] = Documents(map(document, columns[at]))
        elif name == "dependencies":
            columns[at] = ["{" + ",".join(ids) + "}" for ids in columns[at]]
    return columns


def _text(value: Any) -> str:
    return msgspec.json.encode(value).decode()


def _quote_unstorable(argument: Any) -> Any:
    if not isinstance(argument, Documents):
        return argument
    return [text and quote_unstorable(text) for text in argument]

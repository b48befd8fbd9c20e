"""Writes batches to PostgreSQL, committing the rows and their position in one transaction.

The position in `mirror_cursor` therefore always matches the tables, even after a crash. Only the session that holds the advisory
lock writes, so a second mirror waits and cannot create duplicates. JSON values are passed through as the cluster sent them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from operator import attrgetter
from typing import Any, Final, Self
from uuid import UUID

import msgspec

from taskquorum_server.features.tasks.rows import ForgottenTask, LogRow, TaskRow
from taskquorum_server.mirror import standard, steps
from taskquorum_server.mirror.schema import migrate
from taskquorum_server.mirror.session import MirrorError, Session
from taskquorum_server.mirror.statements import ADD_GAP, Documents, Rows, Statement, commit, document

LOG = logging.getLogger("taskquorum.mirror")

# Pass each column as an array, so that PostgreSQL parses each JSON value once. Whole rows as JSON would be parsed three times.
_ADD_ENTRIES: Final = """
INSERT INTO raft_log (log_index, term, command_type, command_data, committed, "timestamp")
    SELECT log_index, term, command_type, {data}, committed, {at}
    FROM unnest($1::bigint[], $2::bigint[], $3::text[], $4::jsonb[], $5::boolean[], $6::text[])
        AS entry (log_index, term, command_type, command_data, committed, at)
ON CONFLICT (log_index) DO NOTHING"""
_ADD_OWN_ENTRIES: Final = _ADD_ENTRIES.format(data="command_data", at="at::timestamp")
_ADD_STANDARD_ENTRIES: Final = _ADD_ENTRIES.format(data="coalesce(command_data, 'null')", at="at::timestamptz")

_PUT: Final = (
    "status", "assigned_agent_id", "started_at", "completed_at", "priority", "retry_count", "created_at", "parent_task_id",
    "task_type", "dependencies", "session", "tenant", "budget",
)  # fmt: skip


def _columns(table: str, names: tuple[str, ...]) -> str:
    return ", ".join(f"{table}.{name}" for name in names)


_PUT_TASKS: Final = f"""
INSERT INTO tasks (id, parent_task_id, task_type, task_data, status, assigned_agent_id, created_at, started_at, completed_at,
                   dependencies, priority, retry_count, tenant, session, budget)
    SELECT id::uuid, parent::uuid, type::varchar(50), data, status, agent::varchar(255), created::timestamp,
           started::timestamp, completed::timestamp, dependencies::uuid[], priority, retries, tenant, session, budget
    FROM unnest($1::text[], $2::text[], $3::text[], $4::jsonb[], $5::text[], $6::text[], $7::text[], $8::text[], $9::text[],
                $10::text[], $11::integer[], $12::integer[], $13::text[], $14::text[], $15::text[])
        AS task (id, parent, type, data, status, agent, created, started, completed, dependencies, priority, retries,
                 tenant, session, budget)
ON CONFLICT (id) DO UPDATE SET
    ({", ".join(_PUT)}) = ROW ({_columns("excluded", _PUT)}),
    -- Keep the stored value if it is equal, so that large data is not written again.
    task_data = CASE WHEN tasks.task_data = excluded.task_data THEN tasks.task_data ELSE excluded.task_data END
WHERE ({_columns("tasks", _PUT)}) IS DISTINCT FROM ({_columns("excluded", _PUT)})
    OR tasks.task_data IS DISTINCT FROM excluded.task_data"""

_PUT_FORGOTTEN: Final = """
INSERT INTO tasks (id, parent_task_id, task_type, status, assigned_agent_id, completed_at, tenant)
    SELECT id::uuid, (last ->> 'parent_task_id')::uuid, (last ->> 'task_type')::varchar(50), last ->> 'status',
           (last ->> 'assigned_agent_id')::varchar(255), at::timestamp, last ->> 'tenant'
    FROM unnest($1::text[], $2::text[], $3::jsonb[]) AS forgotten (id, at, last)
ON CONFLICT (id) DO UPDATE SET status = excluded.status, assigned_agent_id = excluded.assigned_agent_id,
    completed_at = coalesce(tasks.completed_at, excluded.completed_at)"""

_PUT_NODES: Final = """
INSERT INTO cluster_state (node_id, node_role, last_heartbeat, status, load_factor, capabilities)
    SELECT node_id, node_role, last_heartbeat, status, load_factor, capabilities
    FROM unnest($1::json[]) AS node, json_populate_record(NULL::cluster_state, node) AS columns
ON CONFLICT (node_id) DO UPDATE SET node_role = excluded.node_role, last_heartbeat = excluded.last_heartbeat,
    status = excluded.status, load_factor = excluded.load_factor, capabilities = excluded.capabilities"""
_DROP_NODES: Final = "DELETE FROM cluster_state WHERE node_id <> ALL ($1::text[])"
_DOUBT_NODES: Final = "UPDATE cluster_state SET status = 'unknown' WHERE status IS DISTINCT FROM 'unknown'"

_ADD_TENANTS: Final = "INSERT INTO mirror_tenant (tenant) SELECT unnest($1::text[]) ON CONFLICT DO NOTHING"
_SET_REVISION: Final = "UPDATE mirror_cursor SET revision = $1"
_SET_INDEX: Final = "UPDATE mirror_cursor SET log_index = $1"
_SET_CHECKED_AT: Final = "UPDATE mirror_cursor SET checked_at = $1"


@dataclass(slots=True)
class Place:
    """The position up to which the cluster has been mirrored, as stored in the database."""

    log_index: int = 0
    revision: int | None = None
    """Revision up to which tasks have been mirrored, or None before the first listing."""


class Writer:
    """Writes to the mirror's tables through the session that holds the lock."""

    def __init__(self, session: Session, place: Place, *, has_standard_log: bool = False) -> None:
        self._session = session
        self._add_entries = _ADD_STANDARD_ENTRIES if has_standard_log else _ADD_OWN_ENTRIES
        self._connection = session.connection
        self._transaction_lock = asyncio.Lock()
        self.place = place
        self.unlisted: dict[str, str | None] = {}
        """Tenants whose tasks still have to be listed, each with the cursor of its next page."""
        self._tenants: set[str] = set()
        self.steps_due = asyncio.Event()
        """Wakes the writer of `task_steps`. It is set after each transaction that may have scheduled a new read of a task's
        steps.
        """

    @classmethod
    async def open(cls, dsn: str, place: Place, *, standard_tables: bool = False) -> Self:
        """Connects, waits for the lock and migrates the schema. `place` is updated from the database by `resume`.

        Raises MirrorError, OSError, TimeoutError or asyncpg's errors.
        """
        session = await Session.open(dsn)
        try:
            if await migrate(session.connection, standard_tables=standard_tables):
                LOG.info("database schema migrated")
            has_standard_log = await standard.RAFT_LOG.exists(session.connection)
        except BaseException:
            session.close()
            raise
        return cls(session, place, has_standard_log=has_standard_log)

    def close(self) -> None:
        """Closes the session, which releases the lock and rolls back uncommitted work."""
        self._session.close()

    async def resume(self, cluster_id: str) -> None:
        """Loads the mirrored position from the database. Raises MirrorError if the database mirrors another cluster."""
        await self._connection.execute(
            "INSERT INTO mirror_cursor (cluster_id) SELECT $1 WHERE NOT EXISTS (SELECT FROM mirror_cursor)", cluster_id
        )
        found = await self._connection.fetchrow("SELECT cluster_id, log_index, revision FROM mirror_cursor")
        if found["cluster_id"] != cluster_id:
            raise MirrorError(
                f"the database mirrors cluster {found['cluster_id']}, but the servers belong to cluster {cluster_id}. Give "
                "the new cluster its own database, or its own schema with ?search_path=NAME in the DSN."
            )
        self.place.log_index = found["log_index"]
        self.place.revision = found["revision"]
        tenants = await self._connection.fetch("SELECT tenant, listed, next_page FROM mirror_tenant ORDER BY tenant")
        self._tenants = {row["tenant"] for row in tenants}
        self.unlisted = {row["tenant"]: row["next_page"] for row in tenants if not row["listed"]}

    # ---- raft_log --------------------------------------------------------------------------------

    async def add_entries(self, rows: Sequence[LogRow]) -> None:
        """Appends the next log entries to `raft_log`."""
        last = rows[-1].log_index
        entries = Rows("raft_log", self._add_entries, _arrays(rows, LogRow.__struct_fields__))
        marks = steps.mark_commands(rows)
        await self._commit(entries, *marks, (_SET_INDEX, last))
        if marks:
            self.steps_due.set()
        self.place.log_index = last

    async def skip_entries(self, oldest: int) -> None:
        """Records the entries before `oldest` as a gap, because the log was compacted before they were mirrored."""
        LOG.warning(
            "the log was compacted up to index %d before it was mirrored, so raft_log has a gap from index %d (see mirror_gap)",
            oldest - 1,
            self.place.log_index + 1,
        )
        await self._commit((ADD_GAP, "raft_log", self.place.log_index + 1, oldest - 1), (_SET_INDEX, oldest - 1))
        self.place.log_index = oldest - 1

    # ---- tasks -----------------------------------------------------------------------------------

    async def put_tasks(self, items: Iterable[TaskRow], forgotten: Iterable[ForgottenTask], revision: int) -> None:
        """Writes the state of tasks as of `revision`. If a task appears twice, its last row wins."""
        rows = {row.id: row for row in items}
        deleted = {task.id: task for task in forgotten}
        statements: list[Statement] = [Rows("tasks", _PUT_TASKS, _arrays(rows.values(), _TASK))] if rows else []
        if deleted:
            statements.append(Rows("tasks", _PUT_FORGOTTEN, _arrays(deleted.values(), ("id", "at", "last"))))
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
        """Schedules a listing of the tasks of tenants that the mirror has not seen before."""
        new_tenants = set(tenants) - self._tenants
        if new_tenants:
            await self._commit((_ADD_TENANTS, sorted(new_tenants)))
            self._tenants |= new_tenants
            self.unlisted |= dict.fromkeys(new_tenants)

    async def restart_listing(self, tenants: Iterable[str], revision: int) -> None:
        """Schedules a new listing of all tasks, and continues the stream of changes from `revision`."""
        known = sorted(self._tenants | set(tenants))
        gap: list[Statement] = []
        if self.place.revision is not None:
            LOG.warning(
                "changes after revision %d were compacted before they were mirrored: listing all tasks again", self.place.revision
            )
            gap = [(ADD_GAP, "tasks", self.place.revision + 1, revision)]
        await self._commit(
            *gap,
            (_ADD_TENANTS, known),
            ("UPDATE mirror_tenant SET listed = false, next_page = NULL",),
            (_SET_REVISION, revision),
        )
        self.place.revision = revision
        self._tenants = set(known)
        self.unlisted = dict.fromkeys(known)

    async def put_page(self, tenant: str, items: Sequence[TaskRow], next_page: str | None) -> None:
        """Writes a page of a tenant's tasks. `next_page` is the cursor of the next page, or None after the last page."""
        listed = (
            "UPDATE mirror_tenant SET listed = $2, next_page = $3 WHERE tenant = $1",
            tenant,
            next_page is None,
            next_page,
        )
        await self._commit(Rows("tasks", _PUT_TASKS, _arrays(items, _TASK)), *steps.mark_tasks(items), listed)
        self.steps_due.set()
        if next_page is None:
            del self.unlisted[tenant]
        else:
            self.unlisted[tenant] = next_page

    # ---- task_steps ------------------------------------------------------------------------------

    async def due_tasks(self, after_id: UUID | None, limit: int) -> list[steps.DueTask]:
        """Returns up to `limit` tasks whose steps must be read, in id order, starting after `after_id` if it is given."""
        async with self._transaction_lock:
            found = await self._connection.fetch(steps.SELECT_DUE, after_id, limit)
        return [steps.DueTask(*row) for row in found]

    async def put_steps(self, pages: Sequence[tuple[steps.DueTask, steps.StepPage | None]]) -> None:
        """Writes one page of steps for each task. A task that has more pages is read again in the next pass."""
        await self._commit(*steps.put_pages(pages))
        if any(page is not None and page.next_after is not None for _, page in pages):
            self.steps_due.set()

    # ---- cluster_state ---------------------------------------------------------------------------

    async def put_nodes(self, nodes: Sequence[Any]) -> None:
        """Writes the nodes, and deletes those that have left the cluster."""
        rows = Rows("cluster_state", _PUT_NODES, [Documents(msgspec.json.encode(node).decode() for node in nodes)])
        await self._commit(rows, (_DROP_NODES, [msgspec.json.decode(node.node_id) for node in nodes]))

    async def doubt_nodes(self) -> None:
        """Sets the status of every node to `unknown`."""
        await self._commit((_DOUBT_NODES,))

    async def put_checked_at(self, at: datetime) -> None:
        """Records that the database has all changes that the cluster made before `at`."""
        await self._commit((_SET_CHECKED_AT, at))

    # ---- Transactions ----

    async def _commit(self, *statements: Statement) -> None:
        """Executes the statements in one transaction."""
        async with self._transaction_lock:
            await commit(self._session, statements, self.place.revision or 0)


_TASK: Final = tuple(name for name in TaskRow.__struct_fields__ if name != "steps")
"""Columns of the `tasks` table, which are all fields of `TaskRow` except the steps."""


def _arrays(rows: Collection[TaskRow | LogRow | ForgottenTask], names: Sequence[str]) -> list[list[Any]]:
    """Transposes rows into one list per column."""
    columns: list[list[Any]] = [list(map(attrgetter(name), rows)) for name in names]
    for at, name in enumerate(names):
        if name in ("task_data", "command_data", "last"):
            columns[at] = Documents(map(document, columns[at]))
        elif name == "dependencies":
            columns[at] = ["{" + ",".join(ids) + "}" for ids in columns[at]]
    return columns

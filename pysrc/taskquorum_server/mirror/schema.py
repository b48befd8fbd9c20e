"""Defines the mirror's database schema as numbered migrations.

The result of a released migration must never change; add a new one instead. The mirrored tables have exactly the documented
columns, and the mirror keeps its own bookkeeping in separate tables.
"""

from __future__ import annotations

import logging
from typing import Any, Final

import asyncpg

from taskquorum_server.mirror import distributed_tasks, standard
from taskquorum_server.mirror.session import MirrorError, transaction

LOG = logging.getLogger("taskquorum.mirror")

_TABLES: Final = """
CREATE TABLE tasks (
    id                UUID PRIMARY KEY,
    parent_task_id    UUID,
    task_type         VARCHAR(50),
    task_data         JSONB,
    status            VARCHAR(20),
    assigned_agent_id VARCHAR(255),
    created_at        TIMESTAMP,
    started_at        TIMESTAMP,
    completed_at      TIMESTAMP,
    dependencies      UUID[],
    priority          INTEGER,
    retry_count       INTEGER
) WITH (fillfactor = 80);  -- A task is updated about four times, so leave room for new row versions on the same page.
-- Only immutable columns are indexed, so that updates do not create new index entries.
CREATE INDEX tasks_created_at ON tasks (created_at);
CREATE INDEX tasks_parent_task_id ON tasks (parent_task_id) WHERE parent_task_id IS NOT NULL;

CREATE TABLE IF NOT EXISTS cluster_state (
    node_id        VARCHAR(255) PRIMARY KEY,
    node_role      VARCHAR(20),
    last_heartbeat TIMESTAMP,
    status         VARCHAR(20),
    load_factor    FLOAT,
    capabilities   JSONB
);

CREATE TABLE IF NOT EXISTS raft_log (
    log_index    BIGINT PRIMARY KEY,
    term         BIGINT,
    command_type VARCHAR(50),
    command_data JSONB,
    committed    BOOLEAN,
    "timestamp"  TIMESTAMP
);

-- A single row with the position up to which the cluster is mirrored. `revision` is NULL before the first listing of tasks.
CREATE TABLE mirror_cursor (
    cluster_id TEXT PRIMARY KEY,
    log_index  BIGINT NOT NULL DEFAULT 0,
    revision   BIGINT
);
-- Tenants whose tasks are listed page by page, because the cluster does not retain all changes from the start.
CREATE TABLE mirror_tenant (
    tenant    TEXT PRIMARY KEY,
    listed    BOOLEAN NOT NULL DEFAULT false,
    next_page TEXT
);
-- Ranges of log entries and task changes that were not mirrored, usually because the cluster compacted them first.
CREATE TABLE mirror_gap (
    table_name TEXT,
    first      BIGINT,
    last       BIGINT,
    found_at   TIMESTAMPTZ NOT NULL DEFAULT now(),
    PRIMARY KEY (table_name, first)
);
"""

_RAFT_COMMANDS: Final = """
-- One row per command, with batches expanded.
CREATE VIEW raft_commands AS
    SELECT log_index, 1::BIGINT AS position, term, "timestamp", command_type, command_data
    FROM raft_log WHERE command_type <> 'batch'
    UNION ALL
    SELECT log_index, position, term, "timestamp", command ->> 'type', command -> 'data'
    FROM raft_log, jsonb_array_elements(command_data -> 'commands') WITH ORDINALITY AS commands (command, position)
    WHERE command_type = 'batch';
"""

_VIEWS: Final = f"""
CREATE VIEW task_counts AS
    SELECT task_type, status, count(*) AS tasks, min(created_at) AS oldest FROM tasks GROUP BY task_type, status;

CREATE VIEW task_times AS
    SELECT id, task_type, assigned_agent_id, status, created_at,
           started_at - created_at AS waited, completed_at - started_at AS ran, completed_at - created_at AS took
    FROM tasks WHERE completed_at IS NOT NULL;

CREATE VIEW agent_work AS
    SELECT assigned_agent_id,
           count(*) FILTER (WHERE completed_at IS NULL) AS holds,
           count(*) FILTER (WHERE status = 'completed') AS completed,
           count(*) FILTER (WHERE status = 'failed') AS failed,
           avg(completed_at - started_at) FILTER (WHERE status = 'completed') AS mean_run,
           max(completed_at) AS last_end
    FROM tasks WHERE assigned_agent_id IS NOT NULL GROUP BY assigned_agent_id;
{_RAFT_COMMANDS}
CREATE VIEW mirror_status AS
    SELECT cluster_id, log_index, revision,
           (SELECT count(*) FROM mirror_tenant WHERE NOT listed) AS tenants_to_list,
           (SELECT count(*) FROM mirror_gap) AS gaps
    FROM mirror_cursor;
"""

_STEPS: Final = """
CREATE TABLE task_steps (
    task_id         UUID,
    number          BIGINT NOT NULL,
    name            TEXT,
    key             TEXT,
    n               BIGINT,
    status          VARCHAR(20) NOT NULL,
    result          JSONB,
    cost            JSONB,
    error_code      TEXT,
    error_message   TEXT,
    child_task_id   UUID,
    epoch           BIGINT NOT NULL,
    recorded_at     TIMESTAMP NOT NULL,
    generation      BIGINT NOT NULL,
    submit_revision BIGINT NOT NULL,
    PRIMARY KEY (task_id, name, key, n)
);
CREATE INDEX task_steps_number ON task_steps (task_id, number);

-- Tasks whose steps may have changed since they were read. `marks` counts the possible changes.
CREATE TABLE mirror_steps_due (
    task_id UUID PRIMARY KEY,
    marks   BIGINT NOT NULL DEFAULT 1
);

-- When a deleted task's id is reused, the old task's steps must be removed even if the new task has none. A trigger is
-- cheaper than a statement, which would have to look up every task.
CREATE FUNCTION mirror_task_replaced() RETURNS trigger LANGUAGE plpgsql SET search_path FROM CURRENT AS $$
BEGIN
    INSERT INTO mirror_steps_due (task_id) VALUES (NEW.id) ON CONFLICT (task_id) DO UPDATE SET marks = mirror_steps_due.marks + 1;
    RETURN NULL;
END $$;
CREATE TRIGGER mirror_task_replaced AFTER UPDATE ON tasks
    FOR EACH ROW WHEN (OLD.created_at IS DISTINCT FROM NEW.created_at) EXECUTE FUNCTION mirror_task_replaced();

CREATE OR REPLACE VIEW mirror_status AS
    SELECT cluster_id, log_index, revision,
           (SELECT count(*) FROM mirror_tenant WHERE NOT listed) AS tenants_to_list,
           (SELECT count(*) FROM mirror_gap) AS gaps,
           (SELECT count(*) FROM mirror_steps_due) AS tasks_with_steps_to_read
    FROM mirror_cursor;

-- List the tasks that are already mirrored again, so that their steps are read.
UPDATE mirror_tenant SET listed = false, next_page = NULL;
"""

_JOURNAL: Final = """
-- `kind` is NULL for steps that an earlier release recorded or mirrored.
ALTER TABLE task_steps
    ADD COLUMN kind      VARCHAR(20),
    ADD COLUMN cancelled BOOLEAN NOT NULL DEFAULT false,
    ADD COLUMN reopened  BOOLEAN NOT NULL DEFAULT false,
    ADD COLUMN question  JSONB;

CREATE TABLE task_warnings (
    task_id  UUID,
    position INTEGER,
    code     TEXT NOT NULL,
    message  TEXT NOT NULL,
    PRIMARY KEY (task_id, position)
);
"""

_SESSIONS: Final = "ALTER TABLE tasks ADD COLUMN session TEXT;"

_TENANTS_AND_BUDGETS: Final = """
ALTER TABLE tasks ADD COLUMN tenant TEXT, ADD COLUMN budget TEXT;

-- List all tasks again, so that those that the cluster still has get their values.
UPDATE mirror_tenant SET listed = false, next_page = NULL;
"""

_CHECKED_AT: Final = """
ALTER TABLE mirror_cursor ADD COLUMN checked_at TIMESTAMPTZ;

CREATE OR REPLACE VIEW mirror_status AS
    SELECT cluster_id, log_index, revision,
           (SELECT count(*) FROM mirror_tenant WHERE NOT listed) AS tenants_to_list,
           (SELECT count(*) FROM mirror_gap) AS gaps,
           (SELECT count(*) FROM mirror_steps_due) AS tasks_with_steps_to_read,
           checked_at
    FROM mirror_cursor;

-- List all tasks again, to correct data that a retry has replaced, and the names of blob references.
UPDATE mirror_tenant SET listed = false, next_page = NULL;
"""

_SKIPPED_ROWS: Final = """
-- Earlier releases skipped rejected rows. List all tasks again if that may have happened.
UPDATE mirror_tenant SET listed = false, next_page = NULL WHERE EXISTS (SELECT FROM mirror_gap WHERE table_name <> 'raft_log');
"""

MIGRATIONS: Final = (_TABLES, _VIEWS, _STEPS, _JOURNAL, _SESSIONS, _TENANTS_AND_BUDGETS, _CHECKED_AT, _SKIPPED_ROWS)
"""All migrations in order. The schema version is the number of migrations applied."""

_OWN_PLACE: Final = "Give the mirror its own database, or its own schema with ?search_path=NAME in the DSN."


async def migrate(connection: Any, *, standard_tables: bool = False) -> int:
    """Upgrades the schema to this release's version and returns the number of migrations applied.

    With `standard_tables`, it also creates or adopts the standard tables. The caller must hold the mirror's lock. Raises
    MirrorError if the schema is from a newer release, or if another application already has a table with a name that the mirror
    needs. Nothing is changed in that case.
    """
    await connection.execute(
        "CREATE TABLE IF NOT EXISTS mirror_schema (version INTEGER PRIMARY KEY, applied_at TIMESTAMPTZ NOT NULL DEFAULT now())"
    )
    version: int = await connection.fetchval("SELECT coalesce(max(version), 0) FROM mirror_schema")
    if version > len(MIGRATIONS):
        raise MirrorError(
            f"the database has schema version {version} from a newer release, but this mirror only supports version "
            f"{len(MIGRATIONS)}. Upgrade the mirror."
        )
    is_first_start = version == 0
    if is_first_start:
        await _check_existing_tables(connection)
    try:
        async with transaction(connection):
            if standard_tables:
                await _create_standard_tables(connection, is_first_start=is_first_start)
            for number, statements in enumerate(MIGRATIONS[version:], version + 1):
                await connection.execute(statements)
                await connection.execute("INSERT INTO mirror_schema (version) VALUES ($1)", number)
            await distributed_tasks.set_up(connection, may_adopt=is_first_start, needs_table=standard_tables)
    except asyncpg.DuplicateTableError as error:
        raise MirrorError(f"{error} and does not belong to the mirror. {_OWN_PLACE}") from error
    return len(MIGRATIONS) - version


async def _check_existing_tables(connection: Any) -> None:
    """Raises MirrorError if the first migration would take over a table that the mirror may not adopt."""
    for table in (standard.RAFT_LOG, standard.CLUSTER_STATE):
        if await table.is_name_taken(connection) and (obstacle := await table.obstacle(connection)):
            raise MirrorError(f'relation "{table.name}" already exists and cannot be adopted, because {obstacle}. {_OWN_PLACE}')


async def _create_standard_tables(connection: Any, *, is_first_start: bool) -> None:
    """Creates `raft_log` and `cluster_state` in their standard form, if their names are free."""
    for table in (standard.RAFT_LOG, standard.CLUSTER_STATE):
        if not await table.is_name_taken(connection):
            await table.create(connection)
        elif not await table.exists(connection):
            LOG.warning("%s keeps its types. To get the standard table, rename it and restart the mirror.", table.name)
    if is_first_start or not await standard.RAFT_LOG.exists(connection):
        return
    reads_renamed_log = (await standard.column_types(connection, "raft_commands")).get("timestamp") == "timestamp"
    if reads_renamed_log:
        await connection.execute(f"DROP VIEW raft_commands; {_RAFT_COMMANDS}")

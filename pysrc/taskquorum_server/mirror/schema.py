"""What the mirror makes in the database, as numbered migrations.

What always holds: a migration that has been released is never changed, only followed by another; the four mirrored tables
have the documented columns and no others, what the mirror keeps for itself has tables of its own.
"""

from __future__ import annotations

from typing import Any, Final

import asyncpg

from taskquorum.errors import TaskquorumError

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
) WITH (fillfactor = 80);  -- A task changes some four times: its new versions find room on the page of the old one.
-- Of columns that never change, so that those versions need no new index entries.
CREATE INDEX tasks_created_at ON tasks (created_at);
CREATE INDEX tasks_parent_task_id ON tasks (parent_task_id) WHERE parent_task_id IS NOT NULL;

CREATE TABLE cluster_state (
    node_id        VARCHAR(255) PRIMARY KEY,
    node_role      VARCHAR(20),
    last_heartbeat TIMESTAMP,
    status         VARCHAR(20),
    load_factor    FLOAT,
    capabilities   JSONB
);

CREATE TABLE raft_log (
    log_index    BIGINT PRIMARY KEY,
    term         BIGINT,
    command_type VARCHAR(50),
    command_data JSONB,
    committed    BOOLEAN,
    "timestamp"  TIMESTAMP
);

-- One row: up to where all is in the tables. No revision: the tasks have never been listed.
CREATE TABLE mirror_cursor (
    cluster_id TEXT PRIMARY KEY,
    log_index  BIGINT NOT NULL DEFAULT 0,
    revision   BIGINT
);
-- Whose tasks are listed page by page, because their changes cannot be followed from the beginning.
CREATE TABLE mirror_tenant (
    tenant    TEXT PRIMARY KEY,
    listed    BOOLEAN NOT NULL DEFAULT false,
    next_page TEXT
);
-- What the cluster had compacted before it was read: entries that raft_log lacks, changes that tasks never showed.
CREATE TABLE mirror_gap (
    table_name TEXT,
    first      BIGINT,
    last       BIGINT,
    found_at   TIMESTAMPTZ NOT NULL DEFAULT now(),
    PRIMARY KEY (table_name, first)
);
"""

_VIEWS: Final = """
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

-- One row a command, those of a batch unfolded.
CREATE VIEW raft_commands AS
    SELECT log_index, 1::BIGINT AS position, term, "timestamp", command_type, command_data
    FROM raft_log WHERE command_type <> 'batch'
    UNION ALL
    SELECT log_index, position, term, "timestamp", command ->> 'type', command -> 'data'
    FROM raft_log, jsonb_array_elements(command_data -> 'commands') WITH ORDINALITY AS commands (command, position)
    WHERE command_type = 'batch';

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

-- Tasks whose steps may have changed since they were read. `marks` grows with each sign of that.
CREATE TABLE mirror_steps_due (
    task_id UUID PRIMARY KEY,
    marks   BIGINT NOT NULL DEFAULT 1
);

-- A forgotten task's id is used again: the earlier task's steps must go, also if the new one never has any. A trigger costs
-- nothing for all other tasks, where a statement would look each of them up.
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

-- The tasks that were mirrored before are listed again, for their steps.
UPDATE mirror_tenant SET listed = false, next_page = NULL;
"""

MIGRATIONS: Final = (_TABLES, _VIEWS, _STEPS)
"""Migration n is the n-th, from 1."""


class MirrorError(TaskquorumError):
    """The database cannot be what the mirror writes to; the text says why and what to do."""


async def migrate(connection: Any) -> int:
    """Brings the schema to this release's version and returns how many migrations that took.

    The caller holds the mirror's lock. Raises MirrorError for a schema of a newer release, and where a table of the same name
    is somebody else's.
    """
    await connection.execute(
        "CREATE TABLE IF NOT EXISTS mirror_schema (version INTEGER PRIMARY KEY, applied_at TIMESTAMPTZ NOT NULL DEFAULT now())"
    )
    version: int = await connection.fetchval("SELECT coalesce(max(version), 0) FROM mirror_schema")
    if version > len(MIGRATIONS):
        raise MirrorError(f"the database has schema {version} of a newer release, this one knows {len(MIGRATIONS)}: upgrade")
    for number, statements in enumerate(MIGRATIONS[version:], version + 1):
        try:
            async with connection.transaction():
                await connection.execute(statements)
                await connection.execute("INSERT INTO mirror_schema (version) VALUES ($1)", number)
        except asyncpg.DuplicateTableError as error:
            advice = "give the mirror a database or a schema of its own, by ?search_path=NAME in the DSN"
            raise MirrorError(f"{error}, and it is not the mirror's: {advice}") from error
    return len(MIGRATIONS) - version

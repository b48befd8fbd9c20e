"""Defines the standard tables, which a user can create before the mirror starts.

The mirror never drops or alters them. Their times have a zone, and their JSON columns may not be NULL, unlike those of the
mirror's own tables.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, NamedTuple

_RELATION: Final = "to_regclass(quote_ident(current_schema()) || '.' || $1::text)"
_SELECT_KIND: Final = f"SELECT relkind::text FROM pg_class WHERE oid = {_RELATION}"
_SELECT_COLUMNS: Final = f"""
SELECT attname, typname FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
WHERE attrelid = {_RELATION} AND attnum > 0 AND NOT attisdropped"""
_SELECT_KEY: Final = f"""
SELECT array_agg(attname::text) FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey)
WHERE indrelid = {_RELATION} AND indisprimary"""
_SELECT_REQUIRED: Final = f"""
SELECT attname FROM pg_attribute
WHERE attrelid = {_RELATION} AND attnum > 0 AND attnotnull AND NOT atthasdef AND attidentity = '' ORDER BY attnum"""
_TABLE_KINDS: Final = ("r", "p")


class Column(NamedTuple):
    name: str
    type: str
    """The type's name in PostgreSQL's catalogue."""
    rest: str = ""
    """The rest of the column's definition."""


@dataclass(frozen=True, slots=True)
class StandardTable:
    """A standard table. Its first column is the primary key."""

    name: str
    columns: tuple[Column, ...]

    async def create(self, connection: Any) -> None:
        columns = ", ".join(f'"{column.name}" {column.type} {column.rest}' for column in self.columns)
        await connection.execute(f"CREATE TABLE {self.name} ({columns})")

    async def is_name_taken(self, connection: Any) -> bool:
        return await connection.fetchval(_SELECT_KIND, self.name) is not None

    async def exists(self, connection: Any) -> bool:
        """Returns whether the schema has a table with this name and these columns."""
        return await self._difference(connection) is None

    async def obstacle(self, connection: Any) -> str | None:
        """Returns the reason why the mirror may not adopt the object with this name, or None if it may."""
        if difference := await self._difference(connection):
            return difference
        own_names = {column.name for column in self.columns}
        for (name,) in await connection.fetch(_SELECT_REQUIRED, self.name):
            if name not in own_names:
                return f"its column {name} is NOT NULL and has no default"
        if await connection.fetchval(f"SELECT EXISTS (SELECT FROM {self.name})"):
            return "it is not empty"
        return None

    async def _difference(self, connection: Any) -> str | None:
        if await connection.fetchval(_SELECT_KIND, self.name) not in _TABLE_KINDS:
            return "it is not a table"
        types = await column_types(connection, self.name)
        for column in self.columns:
            allowed = ("varchar", "text") if column.type == "varchar" else (column.type,)
            if types.get(column.name) not in allowed:
                return f"it has no column {column.name} of the type {column.type}"
        key = self.columns[0].name
        if await connection.fetchval(_SELECT_KEY, self.name) != [key]:
            return f"its primary key is not {key}"
        return None


async def column_types(connection: Any, relation: str) -> dict[str, str]:
    """Returns the name of each column's type, or nothing if the schema has no such table or view."""
    return dict(await connection.fetch(_SELECT_COLUMNS, relation))


DISTRIBUTED_TASKS: Final = StandardTable(
    "distributed_tasks",
    (
        Column("id", "uuid", "PRIMARY KEY"),
        Column("parent_task_id", "uuid"),
        Column("task_type", "varchar", "(50) NOT NULL"),
        Column("task_data", "jsonb", "NOT NULL"),
        Column("status", "varchar", "(50) NOT NULL"),
        Column("assigned_agent_id", "varchar", "(255)"),
        Column("created_at", "timestamptz"),
        Column("started_at", "timestamptz"),
        Column("completed_at", "timestamptz"),
        Column("dependencies", "jsonb"),
        Column("priority", "int4", "DEFAULT 0"),
        Column("retry_count", "int4", "DEFAULT 0"),
    ),
)
RAFT_LOG: Final = StandardTable(
    "raft_log",
    (
        Column("log_index", "int8", "PRIMARY KEY"),
        Column("term", "int8", "NOT NULL"),
        Column("command_type", "varchar", "(50) NOT NULL"),
        Column("command_data", "jsonb", "NOT NULL"),
        Column("committed", "bool", "DEFAULT false"),
        Column("timestamp", "timestamptz", "DEFAULT now()"),
    ),
)
CLUSTER_STATE: Final = StandardTable(
    "cluster_state",
    (
        Column("node_id", "varchar", "(255) PRIMARY KEY"),
        Column("node_role", "varchar", "(20) NOT NULL"),
        Column("last_heartbeat", "timestamptz"),
        Column("status", "varchar", "(20) NOT NULL"),
        Column("load_factor", "float8", "DEFAULT 0.0"),
        Column("capabilities", "jsonb"),
    ),
)

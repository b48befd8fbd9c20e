"""Commits the mirror's statements so that a tenant's data cannot stop the mirror, and no row is ever skipped.

A transaction is first sent unchanged. If PostgreSQL rejects a value, the transaction is retried with all strings sanitised. A row
that is still rejected is found by bisection and written without its JSON columns, which is logged and recorded in `mirror_gap`.
If that fails too, or if the row violates a user's constraint, the mirror stops. Skipping the row would keep its old values.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import asyncpg
from msgspec import Raw

from taskquorum_server.mirror.session import MirrorError, Session
from taskquorum_server.mirror.storable import storable_json, storable_text

LOG = logging.getLogger("taskquorum.mirror")

ADD_GAP: Final = "INSERT INTO mirror_gap (table_name, first, last) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING"

_REFUSALS: Final = (
    asyncpg.DataError,
    asyncpg.ProgramLimitExceededError,
    asyncpg.IntegrityConstraintViolationError,
    asyncpg.CardinalityViolationError,
)
"""Errors that the values in a row can cause, including through an index that an operator has added."""


class Documents(list[str | None]):
    """Marks a statement argument as a column of JSON strings."""


class Rows(NamedTuple):
    """A statement that writes rows of a table, with one array for each column. The first column identifies a row."""

    table: str
    sql: str
    columns: Sequence[Sequence[Any]]


Statement = Rows | tuple[Any, ...]
"""Either a `Rows` object, or a tuple of an SQL string and its arguments."""


def document(value: Raw) -> str | None:
    """Returns the JSON string that the cluster sent, or None (SQL NULL) for JSON null."""
    text = bytes(value)
    return None if text == b"null" else text.decode(errors="replace")


async def commit(session: Session, statements: Sequence[Statement], revision: int) -> None:
    """Executes the statements in one transaction.

    The loss of a row's JSON is recorded in `mirror_gap` at `revision`, or at the row's log index for `raft_log`. Raises
    MirrorError if a row cannot be written.
    """
    execute = session.connection.execute
    try:
        async with session.transaction():
            for one in statements:
                await (execute(one.sql, *one.columns) if isinstance(one, Rows) else execute(*one))
    except _REFUSALS:
        async with session.transaction():
            for one in statements:
                if isinstance(one, Rows):
                    await _put_storable(session, one._replace(columns=[_storable(column) for column in one.columns]), revision)
                else:
                    await execute(one[0], *map(_storable, one[1:]))


async def _put_storable(session: Session, rows: Rows, revision: int) -> None:
    if (refusal := await _refusal(session, rows)) is None:
        return
    if (count := len(rows.columns[0])) > 1:
        for half in (slice(count // 2), slice(count // 2, None)):
            columns = [Documents(one[half]) if isinstance(one, Documents) else one[half] for one in rows.columns]
            await _put_storable(session, rows._replace(columns=columns), revision)
        return
    bare = rows._replace(columns=[[None] if isinstance(column, Documents) else column for column in rows.columns])
    key = rows.columns[0][0]
    if isinstance(refusal, asyncpg.IntegrityConstraintViolationError) or await _refusal(session, bare):
        # The error's first line names the constraint. The other lines quote the row, which holds a tenant's data.
        reason = str(refusal).partition("\n")[0]
        raise MirrorError(
            f"PostgreSQL rejected row {key!s:.100} of table {rows.table}: {reason:.300}. Change or drop the constraint, index or "
            "column type that rejects it, and restart the mirror, which resumes where it stopped."
        )
    LOG.warning(
        "row %.100s of table %s was written with NULL in its JSON columns, because PostgreSQL rejected it: %.300s. The gap is "
        "recorded in mirror_gap.",
        key,
        rows.table,
        refusal,
    )
    position = key if rows.table == "raft_log" else revision
    await session.connection.execute(ADD_GAP, rows.table, position, position)


async def _refusal(session: Session, rows: Rows) -> Exception | None:
    """Tries to write the rows inside a savepoint. Returns the error if they were rejected, and None otherwise."""
    await session.connection.execute("SAVEPOINT attempt")
    try:
        await session.connection.execute(rows.sql, *rows.columns)
    except _REFUSALS as error:
        await session.connection.execute("ROLLBACK TO attempt; RELEASE attempt")
        return error  # type: ignore[no-any-return]
    await session.connection.execute("RELEASE attempt")
    return None


def _storable(argument: Any) -> Any:
    if isinstance(argument, Documents):
        return Documents(text and storable_json(text) for text in argument)
    if isinstance(argument, list | tuple):
        return [_storable(item) for item in argument]
    return storable_text(argument) if isinstance(argument, str) else argument

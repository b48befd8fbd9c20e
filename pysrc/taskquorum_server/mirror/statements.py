"""Commits the mirror's statements so that a single bad row cannot stop or stall the mirror.

A transaction is first sent unchanged. If PostgreSQL rejects a value, the transaction is retried with all strings sanitised. A row
that is still rejected is found by bisection and written without its JSON columns or, failing that, skipped. Both cases are logged
and recorded in `mirror_gap`.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import asyncpg
from msgspec import Raw

from taskquorum_server.mirror.session import Session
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

    If PostgreSQL rejects a row, the loss is recorded in `mirror_gap` at `revision`, or at the row's log index for `raft_log`.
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
    outcome = "was skipped" if await _refusal(session, bare) else "was written with NULL in its JSON columns"
    key = rows.columns[0][0]
    LOG.warning(
        "row %.100s of table %s %s, because PostgreSQL rejected it: %.300s. The gap is recorded in mirror_gap.",
        key,
        rows.table,
        outcome,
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

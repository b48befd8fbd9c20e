"""Manages the mirror's PostgreSQL connection: it finds a writable server, holds the advisory lock and sets timeouts."""

from __future__ import annotations

import contextlib
import logging
import socket
from collections.abc import AsyncIterator
from typing import Any, Final, Self
from urllib.parse import parse_qs

import asyncpg

from taskquorum.errors import TaskquorumError

LOG = logging.getLogger("taskquorum.mirror")

CONNECT_S: Final = 10.0
STATEMENT_S: Final = 60.0
"""If a statement takes longer, the mirror drops the connection and opens a new one."""

_IDLE_S, _INTERVAL_S, _PROBES = 15, 5, 3
"""With these TCP keepalive settings, each side detects a dead peer within 30 seconds."""

# These settings are sent as statements because connection poolers reject unknown startup parameters. `synchronous_commit` can be
# off because rows are committed together with the mirror's position. After a database crash, the mirror simply writes the lost
# rows again.
_SETTINGS: Final = f"""
SET synchronous_commit = off;
SET tcp_keepalives_idle = {_IDLE_S}; SET tcp_keepalives_interval = {_INTERVAL_S}; SET tcp_keepalives_count = {_PROBES}"""

# A statement that waits for a lock keeps PostgreSQL from vacuuming. The wait for the mirror's lock is therefore cancelled and
# restarted every 10 seconds.
_WAIT: Final = "SET lock_timeout = '10s'"
_LOCK: Final = "hashtextextended('taskquorum mirror ' || current_schema(), 0)"
_UNUSABLE_OPTIONS: Final = frozenset({
    "channel_binding", "connect_timeout", "fallback_application_name", "gssdelegation", "gssencmode", "hostaddr", "keepalives",
    "keepalives_count", "keepalives_idle", "keepalives_interval", "load_balance_hosts", "max_protocol_version",
    "min_protocol_version", "oauth_client_id", "oauth_client_secret", "oauth_issuer", "oauth_scope", "require_auth",
    "requirepeer", "requiressl", "sslcertmode", "sslcompression", "sslcrldir", "sslkeylogfile", "sslsni",
})  # fmt: skip
"""The options of libpq that asyncpg lacks. It would send them to the server as settings, and the server would refuse them."""
POOLER_ADVICE: Final = "Connect the mirror to PostgreSQL directly, or through a pool in session mode"


class MirrorError(TaskquorumError):
    """The mirror cannot write to this database. The message gives the cause and the remedy."""


class Session:
    """A database connection that holds the mirror's advisory lock."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self._pooled_backend: int | None = None
        """Id of the server process that holds the lock. Only set behind a connection pooler."""

    @classmethod
    async def open(cls, dsn: str) -> Self:
        """Connects to the first host of the DSN that accepts writes, and waits for the lock.

        Raises MirrorError, OSError, TimeoutError or asyncpg's errors.
        """
        connection = await _connect(dsn)
        session = cls(connection)
        try:
            _keep_alive(connection)
            await session._check()
            await connection.execute(_SETTINGS)
            # lz4 is twice as fast as the default compression. It needs PostgreSQL 14 or later, built with lz4.
            with contextlib.suppress(asyncpg.UndefinedObjectError, asyncpg.InvalidParameterValueError):
                await connection.execute("SET default_toast_compression = lz4")
            await session._lock()
        except BaseException:
            session.close()
            raise
        return session

    def close(self) -> None:
        """Closes the connection, which releases the lock and rolls back uncommitted work."""
        self.connection.terminate()

    @contextlib.asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        """Opens a transaction, and verifies that it runs in the session that holds the lock."""
        async with transaction(self.connection):
            if self._pooled_backend is not None and await self._backend() != self._pooled_backend:
                raise MirrorError(f"the pooler has moved the mirror away from the session that holds its lock. {POOLER_ADVICE}")
            yield

    async def _backend(self) -> int:
        return int(await self.connection.fetchval("SELECT pg_backend_pid()"))

    async def _check(self) -> None:
        if (encoding := await self.connection.fetchval("SHOW server_encoding")) != "UTF8":
            raise MirrorError(
                f"the database has the encoding {encoding}, but the mirror needs UTF8 to store the data of every task. "
                "Create a database with: createdb --encoding UTF8 --template template0 NAME"
            )
        schema, path = await self.connection.fetchrow("SELECT current_schema(), current_setting('search_path')")
        if schema is None:
            raise MirrorError(
                f"the search_path {path!r} names no schema that exists and that this user may use. "
                "Create the schema with CREATE SCHEMA, or name another one with ?search_path=NAME in the DSN"
            )
        # Detect a connection pooler. It reports a process id at connection time that differs from that of the real PostgreSQL
        # backend.
        if (backend := await self._backend()) != self.connection.get_server_pid():
            self._pooled_backend = backend
            LOG.warning(
                "the database is behind a connection pooler. In transaction mode a pooler does not keep the mirror's lock. %s",
                POOLER_ADVICE,
            )

    async def _lock(self) -> None:
        if await self.connection.fetchval(f"SELECT pg_try_advisory_lock({_LOCK})"):
            return
        LOG.info("another mirror holds the lock on this database; waiting for it to stop")
        await self.connection.execute(_WAIT)
        while True:
            with contextlib.suppress(asyncpg.LockNotAvailableError):
                await self.connection.execute(f"SELECT pg_advisory_lock({_LOCK})")
                break
        await self.connection.execute("RESET lock_timeout")


@contextlib.asynccontextmanager
async def transaction(connection: Any) -> AsyncIterator[None]:
    """Runs the block in a transaction and commits at the end.

    After a timeout or cancellation, the connection is closed instead of rolled back, because asyncpg's rollback would wait
    forever for a dead server.
    """
    try:
        await connection.execute("BEGIN")
        yield
        await connection.execute("COMMIT")
    except asyncpg.PostgresError:
        if not connection.is_closed():
            await connection.execute("ROLLBACK")
        raise
    except BaseException:
        connection.terminate()
        raise


async def _connect(dsn: str) -> Any:
    if unusable := _UNUSABLE_OPTIONS.intersection(parse_qs(dsn.partition("?")[2])):
        raise MirrorError(
            f"the DSN has options that the mirror cannot use: {', '.join(sorted(unusable))}. Remove them. The mirror sets its "
            "own timeouts and keepalives, and docs/operations/mirror.md lists the options that work"
        )
    try:
        return await asyncpg.connect(
            dsn,
            timeout=CONNECT_S,
            command_timeout=STATEMENT_S,
            target_session_attrs="read-write",
            server_settings={"application_name": "taskquorum mirror"},
        )
    except OSError:  # Re-raise first, because a certificate verification error is both an OSError and a ValueError.
        raise
    except (ValueError, IndexError, OverflowError) as error:
        # asyncpg's message can quote part of the password. Only show it for errors in options, which start with a backtick.
        reason = f" ({error})" if str(error).startswith("`") else ""
        raise MirrorError(
            f"the DSN is not valid{reason}. Write it as postgresql://USER:PASSWORD@HOST:PORT/DATABASE, "
            "and percent-encode characters such as @, / and # in the password"
        ) from None


def _keep_alive(connection: Any) -> None:
    """Enables TCP keepalive directly on the socket, because asyncpg has no option for it."""
    transport = getattr(connection, "_transport", None)
    opened = transport and transport.get_extra_info("socket")
    if opened is None or opened.family not in (socket.AF_INET, socket.AF_INET6):
        return
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    options = {"TCP_KEEPIDLE": _IDLE_S, "TCP_KEEPALIVE": _IDLE_S, "TCP_KEEPINTVL": _INTERVAL_S, "TCP_KEEPCNT": _PROBES}
    for name, value in options.items():
        if hasattr(socket, name):  # macOS has TCP_KEEPALIVE in place of TCP_KEEPIDLE.
            opened.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)

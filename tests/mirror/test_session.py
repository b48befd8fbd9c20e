"""Tests the mirror's database connection with a failover, an unresponsive server and mistakes in the DSN."""

import asyncio
import os
import signal
import traceback
from urllib.parse import urlsplit

import pytest

from tests.support.waiting import eventually

from .conftest import Database

asyncpg = pytest.importorskip("asyncpg", reason="the extra `postgres` is not installed")

from taskquorum_server.mirror import loop, session  # noqa: E402
from taskquorum_server.mirror.session import MirrorError, Session  # noqa: E402

from .test_loop import Scripted, mirroring  # noqa: E402

INDEXES = "SELECT log_index FROM raft_log ORDER BY 1"
BACKEND = "SELECT pid FROM pg_stat_activity WHERE application_name = 'taskquorum mirror' ORDER BY backend_start DESC LIMIT 1"


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Scripted:
    monkeypatch.setattr(loop, "RETRY_S", 0.05)
    scripted = Scripted()
    scripted.log = [1]
    return scripted


async def logged(caplog: pytest.LogCaptureFixture, text: str) -> None:
    async def has_text() -> bool:
        return text in caplog.text

    await eventually(has_text, True)


async def test_a_database_that_turns_read_only_is_waited_for(
    database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def set_read_only(value: str) -> None:
        await database.session.execute(f"ALTER SYSTEM SET default_transaction_read_only = {value}")
        await database.session.execute("SELECT pg_reload_conf()")
        await database.shows("SHOW default_transaction_read_only", [(value,)])

    async with mirroring(database, cluster, monkeypatch):
        await database.shows(INDEXES, [(1,)])
        await set_read_only("on")
        try:
            cluster.log.append(2)
            cluster.go()
            await logged(caplog, "read-only transaction")
            await logged(caplog, "target attribute")
        finally:
            await set_read_only("off")
        await database.shows(INDEXES, [(1,), (2,)])


async def test_the_mirror_reconnects_when_the_server_stops_responding(
    database: Database, cluster: Scripted, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(session, "STATEMENT_S", 1.0)
    async with mirroring(database, cluster, monkeypatch):
        await database.shows(INDEXES, [(1,)], 30)
        ((backend,),) = await database.rows(BACKEND)
        caplog.clear()
        os.kill(backend, signal.SIGSTOP)
        try:
            cluster.log.append(2)
            cluster.go()
            await logged(caplog, "database unavailable")
        finally:
            os.kill(backend, signal.SIGCONT)
        await database.shows(INDEXES, [(1,), (2,)], 30)


async def test_a_search_path_without_a_schema_is_explained(database: Database) -> None:
    with pytest.raises(MirrorError, match=r"search_path '.*_missing' names no schema.*CREATE SCHEMA"):
        await Session.open(database.dsn + "_missing")


async def test_a_pooler_gets_a_warning_and_must_keep_the_session(
    database: Database, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    (await Session.open(database.dsn)).close()
    assert "pooler" not in caplog.text
    monkeypatch.setattr(asyncpg.Connection, "get_server_pid", lambda connection: 1)
    pooled = await Session.open(database.dsn)
    assert "behind a connection pooler" in caplog.text
    async with pooled.transaction():
        pass
    pooled.close()
    pooled.connection = await asyncpg.connect(database.dsn)  # Simulates a pooler that switches sessions.
    with pytest.raises(MirrorError, match="session mode"):
        async with pooled.transaction():
            pass


@pytest.mark.parametrize(
    "dsn",
    [
        "postgresql://me:hunter2/x@127.0.0.1/db",
        "postgresql://me:hunter2#x@127.0.0.1/db",
        "postgresql://me:x?hunter2@127.0.0.1/db",
        "postgresql://me:[hunter2]@127.0.0.1/db",
        "host=127.0.0.1 password=hunter2",
    ],
)
async def test_a_malformed_dsn_does_not_show_its_password(dsn: str) -> None:
    with pytest.raises(MirrorError, match="the DSN is not valid") as caught:
        await asyncio.wait_for(Session.open(dsn), 30)
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize("encoding", ["LATIN1", "SQL_ASCII"])
async def test_a_database_that_is_not_utf8_is_refused(database: Database, encoding: str) -> None:
    name = encoding.lower()
    await database.session.execute(f"CREATE DATABASE {name} ENCODING {encoding} LOCALE 'C' TEMPLATE template0")
    with pytest.raises(MirrorError, match=f"has the encoding {encoding}, but the mirror needs UTF8"):
        await Session.open(urlsplit(database.dsn)._replace(path=f"/{name}").geturl())


async def test_options_that_the_mirror_cannot_use_are_named(database: Database) -> None:
    with pytest.raises(MirrorError, match=r"cannot use: channel_binding, connect_timeout, keepalives\. Remove them"):
        await Session.open(f"{database.dsn}&connect_timeout=5&keepalives=1&channel_binding=require&sslmode=disable")

"""Provides a PostgreSQL server for the tests in this folder."""

import asyncio
import itertools
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.support.cluster import POLL_S
from tests.support.postgres import Postgres, programs

T = TypeVar("T")
_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def postgres() -> Iterator[Postgres]:
    """Starts one PostgreSQL server that all tests share."""
    pytest.importorskip("asyncpg", reason="the extra `postgres` is not installed")
    if programs() is None:
        pytest.skip("PostgreSQL is not installed: apt-get install postgresql")
    with Postgres() as server:
        yield server


class Database:
    """An empty schema for one test, with a DSN for the mirror and a session for the test's queries."""

    def __init__(self, dsn: str) -> None:
        self.dsn = dsn
        self.session: Any = None

    async def connect(self) -> None:
        """Opens the session. Call this again after the server has been killed."""
        import asyncpg

        self.session = await asyncpg.connect(self.dsn)

    async def rows(self, query: str) -> list[tuple[Any, ...]]:
        """Returns the query's rows, or no rows while the mirror's migrations are still creating its tables and columns."""
        import asyncpg

        try:
            return [tuple(row) for row in await self.session.fetch(query)]
        except (asyncpg.UndefinedTableError, asyncpg.UndefinedColumnError):
            return []

    async def shows(self, query: str, expected: list[tuple[Any, ...]], timeout_s: float = 45.0) -> None:
        """Waits until the query returns the expected rows."""
        await eventually(lambda: self.rows(query), expected, timeout_s)


async def eventually(read: Callable[[], Awaitable[T]], expected: T, timeout_s: float) -> None:
    """Waits until `read` returns the expected value. On timeout, fails with the last value that it returned."""
    deadline = time.monotonic() + timeout_s
    while (found := await read()) != expected and time.monotonic() < deadline:
        await asyncio.sleep(POLL_S)
    assert found == expected


@pytest.fixture
async def database(postgres: Postgres) -> AsyncIterator[Database]:
    schema = f"test_{next(_numbers)}"
    made = Database(f"{postgres.dsn}&search_path={schema}")
    await made.connect()
    await made.session.execute(f"CREATE SCHEMA {schema}")
    yield made
    await made.session.close()

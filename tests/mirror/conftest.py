"""Provides a PostgreSQL server for the tests in this folder."""

import itertools
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from tests.support.postgres import Postgres, programs
from tests.support.waiting import eventually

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
        except asyncpg.UndefinedTableError, asyncpg.UndefinedColumnError:
            return []

    async def shows(self, query: str, expected: list[tuple[Any, ...]], timeout_s: float = 45.0) -> None:
        """Waits until the query returns the expected rows."""
        await eventually(lambda: self.rows(query), expected, timeout_s)


@pytest.fixture
async def database(postgres: Postgres) -> AsyncIterator[Database]:
    schema = f"test_{next(_numbers)}"
    made = Database(f"{postgres.dsn}&search_path={schema}")
    await made.connect()
    await made.session.execute(f"CREATE SCHEMA {schema}")
    yield made
    await made.session.close()

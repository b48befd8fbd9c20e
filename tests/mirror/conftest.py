"""A PostgreSQL server for the tests in this folder."""

import asyncio
import itertools
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from testkit.cluster import POLL_S
from testkit.postgres import Postgres, programs

T = TypeVar("T")
_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def postgres() -> Iterator[Postgres]:
    """One server for all tests."""
    pytest.importorskip("asyncpg", reason="the extra `postgres` is not installed")
    if programs() is None:
        pytest.skip("PostgreSQL is not installed: apt-get install postgresql")
    with Postgres() as server:
        yield server


class Database:
    """An empty schema of a test's own: where the mirror writes to, and a session that looks."""

    def __init__(self, dsn: str) -> None:
        self.dsn = dsn
        self.session: Any = None

    async def connect(self) -> None:
        """Opens the session; again after the server was killed."""
        import asyncpg

        self.session = await asyncpg.connect(self.dsn)

    async def rows(self, query: str) -> list[tuple[Any, ...]]:
        """What a query finds; nothing before its tables are there."""
        import asyncpg

        try:
            return [tuple(row) for row in await self.session.fetch(query)]
        except asyncpg.UndefinedTableError:
            return []

    async def shows(self, query: str, expected: list[tuple[Any, ...]], timeout_s: float = 10.0) -> None:
        """Waits until the query finds what is expected."""
        await eventually(lambda: self.rows(query), expected, timeout_s)


async def eventually(read: Callable[[], Awaitable[T]], expected: T, timeout_s: float) -> None:
    """Waits until `read` gives what is expected, and fails with what it gave last."""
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

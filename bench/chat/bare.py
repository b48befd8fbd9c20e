"""The floor: the web process reads the provider itself, and stores nothing."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

from openai import AsyncOpenAI

from bench.chat.workload import System, history, tokens


@contextlib.asynccontextmanager
async def started(_name: str, _users: int) -> AsyncIterator[System]:
    messages = history()
    async with AsyncOpenAI() as client:
        yield System(lambda _: tokens(client, messages), {})

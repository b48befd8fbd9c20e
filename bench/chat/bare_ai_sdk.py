"""The floor for TypeScript: a Node.js process reads the provider with the AI SDK, and stores nothing.

Compare only that process's CPU time. It passes each token on through a socket, which this process reads to take the delays.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from bench.chat.workload import System, history
from tests.support.process import Process
from tests.support.waiting import until

SERVER: Final = Path(__file__).parents[2] / "typescript" / "scripts" / "chat-bench-bare.ts"


@contextlib.asynccontextmanager
async def started(_name: str, _users: int) -> AsyncIterator[System]:
    messages = json.dumps(history()).encode()

    async def reply(_user: int) -> AsyncIterator[str]:
        reader, writer = await asyncio.open_unix_connection(socket)
        with contextlib.closing(writer):
            writer.write(messages)
            writer.write_eof()
            async for line in reader:
                yield line.decode()

    with tempfile.TemporaryDirectory() as folder:
        socket = Path(folder) / "server"
        with Process(["node", str(SERVER), str(socket)]) as server:
            until(socket.exists, "the server listens", 60)
            yield System(reply, {"agent": [server.pid]})

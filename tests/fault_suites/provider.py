"""A fake model provider on a Unix socket. It charges each call immediately, and responds when the suite decides.

Each connection carries one line of JSON in each direction. A request is always in the ledger before its response is sent.
"""

import asyncio
import json
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.fault_suites.step_ledger import ESTIMATE, Charge, StepLedger, Try


@dataclass(frozen=True)
class Call:
    """A call that has been charged and is waiting for its response."""

    agent: str
    by: Try
    writer: asyncio.StreamWriter
    reply: dict[str, int]

    def answer(self) -> None:
        """Sends the response. This is safe even if the caller has disconnected."""
        _reply(self.writer, self.reply)


class Provider:
    """The provider's server. `calls` holds the calls that the suite has not handled yet."""

    def __init__(self, seed: int) -> None:
        self.ledger = StepLedger()
        self.calls: asyncio.Queue[Call] = asyncio.Queue()
        self._choice = random.Random(seed)

    @asynccontextmanager
    async def serving(self, path: Path) -> AsyncIterator[None]:
        with closing(await asyncio.start_unix_server(self._serve, path)):
            yield

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        line = await reader.readline()
        if not line:  # The agent was killed before it sent its request.
            writer.close()
            return
        kind, agent, *step = json.loads(line)
        by = Try(*step)
        if kind == "call":
            reply = {"receipt": len(self.ledger.charges), "tokens": self._choice.randrange(1, ESTIMATE)}
            self.ledger.charges.append(Charge(by, reply["tokens"]))
            self.calls.put_nowait(Call(agent, by, writer, reply))
            return
        if kind == "reached":
            self.ledger.reached[by] += 1
        else:
            self.ledger.interrupted.add(by)
        _reply(writer, {})


def _reply(writer: asyncio.StreamWriter, reply: dict[str, int]) -> None:
    with closing(writer):
        writer.write(json.dumps(reply).encode() + b"\n")


async def send(path: Path, kind: str, agent: str, by: Try) -> dict[str, Any]:
    """Sends a message from an agent to the provider and returns the reply. `kind` is `call`, `reached` or `interrupted`."""
    reader, writer = await asyncio.open_unix_connection(path)
    with closing(writer):
        writer.write(json.dumps([kind, agent, *by]).encode() + b"\n")
        reply: dict[str, Any] = json.loads(await reader.readline())
        return reply

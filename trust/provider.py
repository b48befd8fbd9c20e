"""A model's provider on a Unix socket: it charges each call at once, and answers when the suite says so.

A connection carries one line of JSON each way. What always holds: a line is in the ledger before it is answered.
"""

import asyncio
import json
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from trust.step_ledger import ESTIMATE, Charge, StepLedger, Try


@dataclass(frozen=True)
class Call:
    """A call that is charged and waits for its answer."""

    agent: str
    by: Try
    writer: asyncio.StreamWriter
    reply: dict[str, int]

    def answer(self) -> None:
        """Does no harm if the caller is gone."""
        _reply(self.writer, self.reply)


class Provider:
    """`calls` holds those that the suite has not taken yet."""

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
        if not line:  # The agent was killed before it wrote.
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
    """The agent's side: `kind` is `call`, or one of the notes `reached` and `interrupted`."""
    reader, writer = await asyncio.open_unix_connection(path)
    with closing(writer):
        writer.write(json.dumps([kind, agent, *by]).encode() + b"\n")
        reply: dict[str, Any] = json.loads(await reader.readline())
        return reply

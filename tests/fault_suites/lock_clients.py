"""Clients that acquire, wait for, renew and release a few locks at a time, and record a history.

The TTL is longer than a run, so no lock expires. A lock is freed only by a release, or by the server when a client disconnects
before it gets its response.
"""

import asyncio
from collections.abc import Sequence
from typing import Any

from tests.fault_suites.asking import ATTEMPT_S, Client
from tests.fault_suites.history import History
from tests.support.cluster import Node

CLIENTS = 6
ACTIVE = 3
# A lock is retired after this many operations, because the checker's work grows with the operations per lock.
OPERATIONS_A_LOCK = 60
TTL_MS = 3_600_000
WAIT_MS = 400


class Locks:
    """Runs the lock clients and tracks which locks are in use."""

    def __init__(self, run: str, history: History, nodes: Sequence[Node], seed: int, reading: str = "") -> None:
        self.history = history
        # Set this to stop each client after its current operation. A cancelled operation would be missing from the history.
        self.over = False
        self._run = run
        self._nodes = nodes
        self._seed = seed
        self._reading = reading
        self._used = [0] * ACTIVE
        self._names = list(range(ACTIVE))
        self.left: list[str] = []

    def take(self, slot: int) -> str:
        """Returns the name of the lock in `slot` and counts one use of it."""
        name = f"{self._run}-{self._names[slot]}"
        self._used[slot] += 1
        if self._used[slot] >= OPERATIONS_A_LOCK:
            self._leave(slot, name)
        return name

    def _leave(self, slot: int, name: str) -> None:
        """Replaces the lock with a new one if it is still in `slot`. After a lost response, a lock may stay held forever."""
        if name == f"{self._run}-{self._names[slot]}":
            self.left.append(name)
            self._used[slot] = 0
            self._names[slot] = max(self._names) + 1

    def clients(self) -> list[asyncio.Task[None]]:
        """Starts the clients."""
        return [asyncio.create_task(self._client(number)) for number in range(CLIENTS)]

    async def _client(self, number: int) -> None:
        client = Client(self.history, self._nodes, self._seed * 1000 + 500 + number, self._reading)
        try:
            while not self.over:
                await self._one(client, client.choice.randrange(ACTIVE))
        finally:
            client.close()

    async def _one(self, client: Client, slot: int) -> None:
        name = self.take(slot)
        if client.choice.random() < 0.2:
            await read(client, name)
            return
        process = client.process
        hold = await self._acquire(client, name)
        if hold is not None:
            if client.choice.random() < 0.3:
                await self._with_token(client, name, "renew", hold)
            if client.choice.random() < 0.2:
                await read(client, name)
            if not await self._with_token(client, name, "release", hold):
                # The release may not have happened, so this client may still hold the lock.
                self._leave(slot, name)
            elif client.choice.random() < 0.1:
                # Use the released token again. The server must reject it.
                await self._with_token(client, name, client.choice.choice(["renew", "release"]), hold)
        if client.process != process:
            self._leave(slot, name)

    async def _acquire(self, client: Client, name: str) -> dict[str, int] | None:
        """Tries to acquire a lock and returns the owner and token, or None.

        The owner is the client's process number, which changes after every unknown outcome.
        """
        owner, shared = client.process, client.choice.random() < 0.3
        wait_ms = WAIT_MS if client.choice.random() < 0.7 else 0
        mode = "shared" if shared else "exclusive"
        body = {"owner": str(owner), "ttl_ms": TTL_MS, "wait_ms": wait_ms, "mode": mode}
        answer = await client.ask("POST", f"/locks/{name}/acquire", body, timeout_s=ATTEMPT_S + wait_ms / 1000)
        shown: dict[str, Any] = {"ok": answer.status == 200}
        if answer.status == 200:
            shown["token"] = answer.body["token"]
        elif wait_ms == 0 and answer.status == 409:
            shown["holders"] = [_holder(answer.body["holder"])]
        client.note(answer, ("lock", name), "acquire", {"owner": owner, "shared": shared}, shown)
        return {"owner": owner, "token": shown["token"]} if "token" in shown else None

    async def _with_token(self, client: Client, name: str, operation: str, hold: dict[str, int]) -> bool:
        """Renews or releases a lock. Returns whether the request got a definite response."""
        body = {"token": hold["token"], "owner": str(hold["owner"])}
        answer = await client.ask("POST", f"/locks/{name}/{operation}", body)
        client.note(answer, ("lock", name), operation, hold, {"ok": answer.status == 200})
        return answer.outcome == "answered"


def _holder(holder: dict[str, Any]) -> dict[str, Any]:
    return {"owner": int(holder["owner"]), "token": holder["token"], "shared": holder["mode"] == "shared"}


async def read(client: Client, name: str) -> bool:
    """Reads a lock. Returns whether the read got a definite response."""
    answer = await client.ask("GET", f"/locks/{name}{client.reading}")
    holders = [_holder(holder) for holder in answer.body["holders"]] if answer.status == 200 else []
    client.note(answer, ("lock", name), "get", None, {"ok": True, "holders": holders})
    return answer.outcome == "answered"

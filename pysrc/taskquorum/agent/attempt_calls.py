"""Requests of a task's function to the cluster while it runs, from any thread; they run on the agent's event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import Future
from typing import Any, TypeVar

from taskquorum.agent.exceptions import BudgetExhausted, LeaseLost
from taskquorum.agent.steps.history import HistoryCache
from taskquorum.agent.steps.journal import StepJournal
from taskquorum.client.blob_transfer import BlobTransfer
from taskquorum.client.locks import Hold, Lock
from taskquorum.client.task import Submitted
from taskquorum.client.transport import Link
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import encode
from taskquorum.common.lease import Key
from taskquorum.common.offloading import BlobAccess, load, offload_tasks
from taskquorum.common.protocol import PAYLOAD_BYTES_MAX
from taskquorum.common.urls import state_path
from taskquorum.errors import NotFoundError, ProblemError, StaleEpochError

T = TypeVar("T")


class _AttemptHold(Hold):
    async def acquire(self) -> None:
        try:
            await super().acquire()
        except StaleEpochError as error:
            raise LeaseLost(str(error)) from error


class Calls:
    """Made in the agent's loop. Each call raises LeaseLost when the attempt is no longer the agent's."""

    def __init__(self, link: Link, agent_id: str, emit: Callable[[Key, str], None], keeps_steps: bool = True) -> None:
        """`keeps_steps`: between the attempts of a task, for who learns of new registrations and clears `histories` then."""
        self.histories = HistoryCache()
        self._emit = emit
        self._keeps_steps = keeps_steps
        self._link = link
        self._agent_id = agent_id
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()

    def expand(self, key: Key, body: dict[str, Any], blobs: BlobAccess) -> Future[Submitted]:
        """Adds children to the attempt's task."""
        return self.start(self._expand(key, body, blobs))

    def blobs(self, tenant: str) -> BlobAccess:
        """Those of a task's tenant; for the agent's loop."""
        return BlobTransfer(self._link, tenant)

    def start(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Runs it on the agent's loop."""
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def read(self, tenant: str, key: str) -> Future[tuple[Any, int]]:
        """A key's value and revision, None and 0 where there is none."""
        return self.start(self._read(tenant, key))

    def spend(self, key: Key, cost: dict[str, int]) -> Future[None]:
        """Reserves more for the attempt. Raises BudgetExhausted."""
        return self.start(self._spend(key, cost))

    def emit(self, key: Key, text: str) -> None:
        """Adds to the attempt's output. It neither waits nor raises: text of an attempt that is over is dropped."""
        self._emit(key, text)

    def step_journal(self, key: Key) -> StepJournal:
        """The requests for the attempt's steps."""
        cache = self.histories if self._keeps_steps else HistoryCache()
        return StepJournal(self._request, self._loop, self._agent_id, key, cache)

    async def _request(self, method: str, path: str, body: bytes | None, query: Mapping[str, str]) -> Any:
        wait_ms = int(query.get("wait_ms", 0))
        return (await self._link.call(method, path, body=body, params=query or None, safe=True, wait_ms=wait_ms)).body

    def lock(self, name: str, body: dict[str, Any], tenant: str | None, timeout_s: float | None) -> Lock:
        """A lock that the attempt will hold."""
        return Lock(_AttemptHold(self._link, name, body, tenant=tenant, ttl_s=None, timeout_s=timeout_s), self._run)

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        """From a plain function's thread. The agent's own loop would wait for itself."""
        if threading.get_ident() == self._thread:
            work.close()
            raise RuntimeError("use `async with` in an async function")
        return self.start(work).result()

    async def _expand(self, key: Key, body: dict[str, Any], blobs: BlobAccess) -> Submitted:
        """Under an idempotency key, so that a server that dies before it answers costs no second set of children."""
        body = {**body, "agent_id": self._agent_id}
        if len(raw := encode(body, "the request")) > PAYLOAD_BYTES_MAX:
            raw = encode(await offload_tasks(blobs, body), "the request")
        headers = {"Idempotency-Key": uuid7()}
        try:
            answer = await self._link.call("POST", f"/tasks/{key[0]}/expand", body=raw, headers=headers, safe=True)
        except StaleEpochError as error:
            raise LeaseLost(str(error)) from error
        return Submitted.from_wire(answer.body, answer.revision)

    async def _read(self, tenant: str, key: str) -> tuple[Any, int]:
        try:
            answer = await self._link.call("GET", state_path(key), params={"tenant": tenant})
        except NotFoundError:
            return None, 0
        value = await load(self.blobs(tenant), answer.body["value"]) if answer.has_blobs else answer.body["value"]
        return value, int(answer.body["revision"])

    async def _spend(self, key: Key, cost: dict[str, int]) -> None:
        """Under an idempotency key: a repeated request reserves once."""
        body = {"agent_id": self._agent_id, "epoch": key[1], "cost": cost}
        headers = {"Idempotency-Key": uuid7()}
        try:
            await self._link.call("POST", f"/tasks/{key[0]}/spend", json=body, headers=headers, safe=True)
        except StaleEpochError as error:
            raise LeaseLost(str(error)) from error
        except ProblemError as error:
            if error.code != "budget_exhausted":
                raise
            raise BudgetExhausted(str(error)) from error

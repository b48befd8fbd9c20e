"""Sends the requests that a running task function makes to the cluster.

The function can make them from any thread. They always run on the agent's event loop.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, TypeVar

from taskquorum.agent.attempt.blob_cache import BlobCache, CachedBlobs
from taskquorum.agent.attempt.locks import attempt_lock
from taskquorum.agent.attempt.step_sender import StepSender
from taskquorum.agent.exceptions import BudgetExhausted, LeaseLost
from taskquorum.agent.replay.call import ElasticEstimate
from taskquorum.agent.replay.history import HistoryCache
from taskquorum.agent.replay.reservations import POLL_S
from taskquorum.agent.runtime.persistence import persist
from taskquorum.client.body_limits import send_fitted
from taskquorum.client.locks import Lock
from taskquorum.client.outages import is_limit
from taskquorum.client.task import Submitted
from taskquorum.client.transport import Answer, Link, min_revision_header
from taskquorum.common.ids import uuid7
from taskquorum.common.json_values import encode
from taskquorum.common.lease import Key
from taskquorum.common.offloading import BlobAccess, load, offload_tasks
from taskquorum.common.output import Event
from taskquorum.common.protocol import MACHINE_VERSION_FLOOR, PAYLOAD_BYTES_MAX
from taskquorum.common.urls import state_path
from taskquorum.errors import NotFoundError, ProblemError, StaleEpochError

if TYPE_CHECKING:
    from taskquorum.agent.attempt.state import AttemptState

T = TypeVar("T")


class AgentRequests:
    """Sends requests on behalf of attempts. Must be created on the agent's event loop.

    Each request is retried through outages, and raises LeaseLost once the agent no longer holds the attempt.
    """

    machine_version: int = MACHINE_VERSION_FLOOR
    """The cluster's machine version. Check it before sending a field that the floor lacks."""
    has_stream = False
    """True while the agent holds a stream, through which it learns of answers and finished children."""

    def __init__(
        self, link: Link, agent_id: str, emit: Callable[[Key, str | Event, str, bool], None], keeps_steps: bool = True
    ) -> None:
        """If `keeps_steps` is true, step histories are cached between attempts in `histories`.

        The owner must clear that cache whenever the agent registers.
        """
        self.histories = HistoryCache() if keeps_steps else None
        self.has_free_slot: Callable[[], bool] = lambda: True
        self.send_output: Callable[[Key], None] = lambda key: None
        """Sends the text that an attempt has emitted, without waiting for the next batch."""
        self.steps = StepSender(link, agent_id)
        self._blob_cache = BlobCache()
        self._emit = emit
        self._link = link
        self.agent_id = agent_id
        self.loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()

    def expand(self, state: AttemptState, body: dict[str, Any]) -> Future[Submitted]:
        """Adds child tasks to the attempt's task."""
        return self.start(self._expand(state, state.key, body))

    def blobs(self, tenant: str) -> BlobAccess:
        """Returns access to a tenant's blobs. Use the returned object only on the agent's event loop."""
        return CachedBlobs(self._link, tenant, self._blob_cache)

    def start(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Schedules a coroutine on the agent's event loop."""
        return asyncio.run_coroutine_threadsafe(work, self.loop)

    def read(self, state: AttemptState, key: str) -> Future[tuple[Any, int]]:
        """Reads a key's value and revision. A missing key gives `(None, 0)`."""
        return self.start(for_attempt(state, lambda: self._read(state.tenant, key)))

    def spend(self, state: AttemptState, cost: dict[str, int]) -> Future[None]:
        """Reserves more of the budget for the attempt. The future raises BudgetExhausted if too little is left."""
        return self.start(self._spend(state, state.key, cost))

    def emit(self, key: Key, item: str | Event, step: str = "", begins: bool = False) -> None:
        """Appends text or an event to the attempt's output, without blocking or raising. Ignored if the attempt has finished."""
        self._emit(key, item, step, begins)

    async def request(self, method: str, path: str, body: bytes | None, query: Mapping[str, str], min_revision: int = 0) -> Any:
        """Sends a request that is safe to retry, and returns the response body. A read may name a revision that is new enough."""
        wait_ms = int(query.get("wait_ms", 0))
        headers = min_revision_header(min_revision)
        answer = await self._link.call(method, path, body=body, params=query or None, headers=headers, safe=True, wait_ms=wait_ms)
        return answer.body

    def lock(self, state: AttemptState, name: str, body: dict[str, Any], tenant: str | None, timeout_s: float | None) -> Lock:
        """Returns a lock that is owned by the attempt once it is acquired."""
        return attempt_lock(self._link, self._run, state, name, body, tenant, timeout_s)

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine and blocks until it finishes. Raises on the agent's event loop, where it would deadlock."""
        if threading.get_ident() == self._thread:
            work.close()
            raise RuntimeError(
                "`with ctx.lock(...)` would block the event loop. Use `async with ctx.lock(...)` in an async function."
            )
        return self.start(work).result()

    async def _expand(self, state: AttemptState, key: Key, body: dict[str, Any]) -> Submitted:
        """Adds the child tasks. An idempotency key prevents duplicates if a server dies before it responds."""
        headers = {"Idempotency-Key": uuid7()}

        async def send(wire: Mapping[str, Any]) -> Answer:
            if len(raw := encode(wire, "the request")) > PAYLOAD_BYTES_MAX:
                raw = encode(await offload_tasks(state.blobs, wire), "the request")
            return await self._link.call("POST", f"/tasks/{key[0]}/expand", body=raw, headers=headers, safe=True)

        answer = await for_attempt(state, lambda: send_fitted(send, {**body, "agent_id": self.agent_id}, lambda: state.blobs))
        return Submitted.from_wire(answer.body, answer.revision)

    async def _read(self, tenant: str, key: str) -> tuple[Any, int]:
        try:
            answer = await self._link.call("GET", state_path(key), params={"tenant": tenant})
        except NotFoundError as error:
            if not error.is_from_node:
                raise
            return None, 0
        value = await load(self.blobs(tenant), answer.body["value"]) if answer.has_blobs else answer.body["value"]
        return value, int(answer.body["revision"])

    async def _spend(self, state: AttemptState, key: Key, cost: dict[str, int]) -> None:
        while not await self._try_to_spend(state, key, cost):
            state.hold.check_held()

    async def _try_to_spend(self, state: AttemptState, key: Key, cost: dict[str, int]) -> bool:
        """Reserves the cost, only once even if the request is retried. Returns False if its own model calls hold the budget."""
        body = {"agent_id": self.agent_id, "epoch": key[1], "cost": cost}
        path = f"/tasks/{key[0]}/spend"
        headers = {"Idempotency-Key": uuid7()}
        reservations = state.ensure_replay().execution.reservations if state.replay is not None else None
        was_held = reservations is not None and reservations.has_elastic_holder
        try:
            await for_attempt(state, lambda: self._link.call("POST", path, json=body, headers=headers, safe=True))
        except ProblemError as error:
            if error.code != "budget_exhausted":
                raise
            is_in_call = state.step is not None and isinstance(state.step.work and state.step.work.estimate, ElasticEstimate)
            if reservations is not None and (was_held or reservations.has_elastic_holder) and not is_in_call:
                await asyncio.sleep(POLL_S)
                return False
            raise BudgetExhausted(str(error)) from error
        return True


async def for_attempt[T](state: AttemptState, request: Callable[[], Awaitable[T]]) -> T:
    """Sends a request for a task function and retries it through outages.

    Errors for exceeded limits are raised instead of retried, because the function may want to handle them.
    """
    try:
        return await persist(state.hold, request, gives_up_on=_is_for_function)
    except StaleEpochError as error:
        raise LeaseLost(str(error)) from error


def _is_for_function(error: Exception) -> bool:
    """A task that has added children cannot be suspended until there is memory for more, so it keeps asking."""
    waits_in_slot = isinstance(error, ProblemError) and error.extra.get("waits_in_slot", False)
    return is_limit(error) and not waits_in_slot

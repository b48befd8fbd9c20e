"""The requests by which one attempt reads and records its steps. Called from any thread; they run on the agent's event loop.

What always holds: every request may be repeated; records that come while one is in flight go together in the next, and one that
is refused takes no other with it.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from concurrent.futures import Future
from typing import Any, Final, NamedTuple

import orjson

from taskquorum.agent.exceptions import BudgetExhausted, Cancelled, LeaseLost, TaskFailed
from taskquorum.agent.steps.history import History, HistoryCache
from taskquorum.agent.steps.plans import new_future, running_loop
from taskquorum.common.json_values import encode
from taskquorum.common.lease import Key
from taskquorum.common.protocol import BATCH_ITEMS_MAX
from taskquorum.errors import ProblemError, StaleEpochError

BATCH_BYTES_MAX: Final = 4 << 20
"""Of the steps or children in one request, unless one alone has more."""
ROOM_WAIT_MS: Final = 5_000
"""How long one request waits at the server for a call of another agent to end."""

Request = Callable[[str, str, bytes | None, Mapping[str, str]], Awaitable[Any]]
"""Method, path, body and query of a request that may be repeated → its answer's body. Raises ProblemError."""


class _Record(NamedTuple):
    encoded: bytes
    lasts: bool
    """It becomes a row that a retry keeps."""
    answer: Future[Any]


class StepJournal:
    """The cluster's side of one attempt's steps."""

    def __init__(self, request: Request, loop: asyncio.AbstractEventLoop, agent_id: str, key: Key, cache: HistoryCache) -> None:
        self.loop = loop
        self.history = History()
        self.calls_ended = 0
        """As the newest answer has it: if the history has fewer, reading it again is worth while."""
        self.on_calls_ended: Callable[[], None] = lambda: None
        self.reads: Callable[[], Mapping[str, int]] = dict
        """The keys that the attempt has read."""
        self._request, self._cache, self._task_id = request, cache, key[0]
        self._attempt = {"agent_id": agent_id, "epoch": key[1]}
        self._unsent: deque[_Record] = deque()
        self._is_sending = False
        self._reads_sent: set[str] = set()
        self._reading = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._cluster_us, self._heard_at = 0, 0.0

    def cluster_us(self) -> int:
        """The cluster's time, as far as it can be known here: rather earlier than it is."""
        return self._cluster_us + int((time.monotonic() - self._heard_at) * 1e6)

    def load(self) -> Future[None]:
        """Reads the steps of earlier attempts, or those that are newer than what was read."""
        return self.start(self._load())

    def record(self, step: Mapping[str, Any]) -> Future[Mapping[str, Any]]:
        recorded = new_future()
        self._unsent.append(_Record(encode(step, "step"), step.get("status") not in ("failed", "abandoned"), recorded))
        self.start(self._send())
        return recorded

    def begin(self, step: Mapping[str, Any]) -> Future[Mapping[str, Any]]:
        return self.start(self._post("/begin", step, {"wait_ms": str(ROOM_WAIT_MS)}))

    def call(self, calls: Sequence[bytes]) -> Future[bool]:
        """Adds children; whether one of them had been added before."""
        return self.start(self._call(calls))

    def forget(self, checkpoint: bytes) -> Future[None]:
        return self.start(self._forget(checkpoint))

    def keep_history(self) -> None:
        """The attempt is over, and another will follow. On the agent's loop."""
        if self.history.last_number and not self._reading.locked():
            self._cache.keep(self._task_id, self.history)

    def start(self, work: Coroutine[Any, Any, Any]) -> Future[Any]:
        """Runs it on the agent's loop; its errors are what a task's function gets."""
        done = new_future()

        async def run() -> None:
            try:
                done.set_result(await work)
            except asyncio.CancelledError:
                done.set_exception(LeaseLost("the agent has ended"))
                raise
            except Exception as error:  # noqa: BLE001 — the caller gets it.
                done.set_exception(_for_function(error))

        def spawn() -> None:
            task = asyncio.Task(run(), loop=self.loop)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

        if running_loop() is self.loop:
            spawn()
        else:
            self.loop.call_soon_threadsafe(spawn)
        return done

    async def _load(self) -> None:
        async with self._reading:
            history = self.history if self.history.last_number else self._cache.take(self._task_id)
            while True:
                page = await self._request("GET", f"/tasks/{self._task_id}/steps", None, {"after": str(history.last_number)})
                if not history.continues(page):
                    history = History()
                    continue
                history.add(page)
                if page["next_after"] is None:
                    break
            self.history = history
            self._reads_sent.update(history.reads)
            self._hear(page)

    def _hear(self, answer: Mapping[str, Any]) -> None:
        if answer["cluster_us"] >= self._cluster_us:
            self._cluster_us, self._heard_at = answer["cluster_us"], time.monotonic()
        if answer["calls_ended"] > self.calls_ended:
            self.calls_ended = answer["calls_ended"]
            self.on_calls_ended()

    async def _post(self, path: str, fields: Mapping[str, Any], query: Mapping[str, str] = {}) -> Mapping[str, Any]:
        body = orjson.dumps({**self._attempt, "generation": self.history.generation, **fields})
        answer: Mapping[str, Any] = await self._request("POST", f"/tasks/{self._task_id}/steps{path}", body, query)
        self._hear(answer)
        return answer

    async def _post_items(self, path: str, name: str, items: Sequence[bytes], first_lasts: bool = True) -> Mapping[str, Any]:
        """The cluster keeps new reads with the first row that it writes, so they are sent until that is one which lasts."""
        fields: dict[str, Any] = {name: orjson.Fragment(b"[%b]" % b",".join(items))}
        reads = {key: revision for key, revision in self.reads().items() if key not in self._reads_sent}
        answer = await self._post(path, {**fields, "read_revisions": reads} if reads else fields)
        if first_lasts and not answer["replayed"]:
            self._reads_sent.update(reads)
        return answer

    async def _send(self) -> None:
        if self._is_sending:
            return
        self._is_sending = True
        try:
            while self._unsent:
                count = _fitting([self._unsent[at].encoded for at in range(min(len(self._unsent), BATCH_ITEMS_MAX))])
                await self._send_batch([self._unsent.popleft() for _ in range(count)])
        finally:
            self._is_sending = False

    async def _send_batch(self, batch: Sequence[_Record]) -> None:
        batch = sorted(batch, key=lambda record: not record.lasts)
        try:
            answer = await self._post_items("", "steps", [record.encoded for record in batch], batch[0].lasts)
        except Exception as error:  # noqa: BLE001 — each waiter gets it.
            if len(batch) > 1 and isinstance(error, ProblemError) and not isinstance(error, StaleEpochError):
                for one in batch:
                    await self._send_batch([one])
                return
            for record in batch:
                record.answer.set_exception(_for_function(error))
        else:
            for record in batch:
                record.answer.set_result(answer)

    async def _call(self, calls: Sequence[bytes]) -> bool:
        replayed = False
        while calls:
            count = _fitting(calls[:BATCH_ITEMS_MAX])
            replayed |= (await self._post_items("/call", "calls", calls[:count]))["replayed"]
            calls = calls[count:]
        return replayed

    async def _forget(self, checkpoint: bytes) -> None:
        async with self._reading:
            await self._post("/forget", {"checkpoint": orjson.Fragment(checkpoint)})
            history = History()
            history.generation, history.calls_ended = (self.history.generation + 1) % (1 << 32), self.calls_ended
            self.history = history
            self._reads_sent.clear()


def _fitting(items: Sequence[bytes]) -> int:
    """How many of them go in one request."""
    size = 0
    for count, item in enumerate(items):
        size += len(item)
        if count and size > BATCH_BYTES_MAX:
            return count
    return len(items)


def _for_function(error: Exception) -> Exception:
    """What a task's function gets for a request that failed. A refusal would be the same in every attempt."""
    raised: Exception
    if isinstance(error, StaleEpochError):
        raised = LeaseLost(str(error))
    elif not isinstance(error, ProblemError) or error.status not in (400, 404, 409, 413, 422):
        return error
    elif error.code == "budget_exhausted":
        raised = BudgetExhausted(error.detail)
    elif error.extra.get("task_status") == "cancelling" and error.code == "wrong_state":
        raised = Cancelled("the task was cancelled")
    elif error.status == 404:
        raised = TaskFailed("steps_unsupported", f"a server of an earlier release knows no steps, or the task is gone ({error})")
    else:
        raised = TaskFailed(error.code, str(error), retryable=False)
    raised.__cause__ = error
    return raised
